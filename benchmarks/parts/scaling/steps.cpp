// Jobs that compute a given number of steps of the generator in examples/quickstart/worker_sim.cpp. A job whose result
// differs from the one its sender expects is dead, and does not count as a success. Other jobs only return their
// argument, to measure the cost of a result.
#include <cstdint>
#include <leveret/worker.hpp>

namespace {

void steps(std::int64_t value, std::int64_t count, std::int64_t end) {
  auto x = static_cast<std::uint32_t>(value);
  for (std::int64_t step = 0; step < count; ++step) x = x * 1664525U + 1013904223U;
  if (x != end) leveret::reject("computed something else");
}

std::int64_t same(std::int64_t value) { return value; }

}  // namespace

LEVERET_TASKS(tasks) {
  tasks.add("steps", steps, leveret::arg("value"), leveret::arg("count"), leveret::arg("end"));
  tasks.add("same", same, leveret::arg("value"));
}
