#pragma once

#include <string>

struct config {
  std::string name = "default";
  int level = 2;
};
inline config& settings() {
  static config all;
  return all;
}
