#include <leveret/worker.hpp>

LEVERET_TASKS(tasks) {
  tasks.add("twice", [](int n) { return 2 * n; });
}
