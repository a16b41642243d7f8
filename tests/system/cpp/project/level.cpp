#include <leveret/worker.hpp>

#include "settings.hpp"

LEVERET_TASKS(tasks) {
  tasks.add(TASK, [] { return settings().level; });
}
