// Tasks of each kind that cpp/test_results.py and cli/test_run.py send: values that JSON has no type for, and ways to
// end.
#include <chrono>
#include <cstddef>
#include <filesystem>
#include <leveret/worker.hpp>
#include <stdexcept>
#include <string>
#include <thread>
#include <vector>

namespace {

using leveret::arg;
using namespace std::chrono_literals;
using moment = std::chrono::system_clock::time_point;

struct no_such_image : std::runtime_error {
  using std::runtime_error::runtime_error;
};
struct money {
  long cents = 0;
};

std::vector<std::byte> turned(std::vector<std::byte> bytes) { return {bytes.rbegin(), bytes.rend()}; }
std::filesystem::path parent(const std::filesystem::path& file) { return file.parent_path(); }
std::chrono::milliseconds twice(std::chrono::milliseconds time) { return 2 * time; }
moment later(moment from, std::chrono::milliseconds by) { return from + by; }
money doubled(money price) { return {2 * price.cents}; }

void broken() { throw no_such_image("a.png"); }
bool until_cancelled(leveret::context& about) {
  about.set_progress(0.25, "waiting");
  while (!about.cancelled()) std::this_thread::sleep_for(5ms);
  return true;
}

/// What a handler knows of its job beside the arguments.
std::string seen(leveret::context& about) {
  std::string all(about.last_attempt() ? "last " : "first ");
  for (const auto& [name, value] : about.headers()) all += name + "=" + value + " ";
  return all + about.header("none").value_or("-");
}
void polite(leveret::context& about) {
  if (!about.last_attempt()) throw std::logic_error("it may have no retry");
  static int asked = 0;
  if (++asked < 4) leveret::retry_after(1ms, "not my turn", false);
}
/// Each attempt passes on what the next one needs.
std::string collect(int step, const std::string& found) {
  const std::string all = found + std::to_string(step);
  if (step < 3) leveret::retry_after(1ms, leveret::args(step + 1, arg("found") = std::string_view(all)), false);
  if (step < 5) leveret::retry_after(1ms, leveret::args(step + 1, all));
  return all;
}

}  // namespace

template <>
struct leveret::conversion<money> {
  static std::string to(const money& value) { return std::to_string(value.cents) + " ct"; }
  static money from(const std::string& text) { return {std::stol(text)}; }
};

LEVERET_TASKS(tasks) {
  tasks.add("scale", [](double x, double by) { return x * by; });
  tasks.add("nothing", [] {});
  tasks.add("echo", [](leveret::json value) { return value; });
  tasks.add("turned", turned);
  tasks.add("parent", parent);
  tasks.add("twice", twice);
  tasks.add("later", later);
  tasks.add("doubled", doubled);
  tasks.add("broken", broken).reject_on<std::out_of_range, no_such_image>();
  tasks.add("failing", broken).max_retries(0);
  tasks.add("seen", seen);
  tasks.add("polite", polite).max_retries(0);
  tasks.add("collect", collect, arg("step"), arg("found") = "").max_retries(2);
  tasks.add("soft", until_cancelled).soft_limit(100ms);
  tasks.add("endless", until_cancelled);
}
