#pragma once

struct config {
  int level = 1;
};
inline config& settings() {
  static config all;
  return all;
}
