/// Tasks that get NumPy's arrays as vectors, and return vectors.
#include <cstdint>
#include <leveret/worker.hpp>
#include <vector>

namespace {

template <class T>
std::vector<T> reversed(const std::vector<T>& values) {
  return {values.rbegin(), values.rend()};
}

}  // namespace

LEVERET_TASKS(tasks) {
  tasks.add("float64", reversed<double>);
  tasks.add("float32", reversed<float>);
  tasks.add("int16", reversed<std::int16_t>);
  tasks.add("uint8", reversed<std::uint8_t>);
  tasks.add("uint64", reversed<std::uint64_t>);
  tasks.add("bool", reversed<bool>);
  tasks.add("rows", reversed<std::vector<double>>);
}
