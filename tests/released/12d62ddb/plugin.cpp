// A plugin and a program of this release's users: compiled with its headers, run by today's worker and library.
#include <atomic>
#include <chrono>
#include <exception>
#include <leveret/producer.hpp>
#include <leveret/testing.hpp>
#include <leveret/worker.hpp>
#include <map>
#include <optional>
#include <stdexcept>
#include <string>
#include <thread>
#include <vector>

using leveret::arg;
using namespace std::chrono_literals;

struct box {
  int x = 0, y = 0;
  std::string label;
};
template <>
struct leveret::fields<box> {
  static constexpr auto list = std::make_tuple(leveret::field("x", &box::x), leveret::field("y", &box::y),
                                               leveret::field("label", &box::label).or_default());
};

struct no_such_image : std::runtime_error {
  using std::runtime_error::runtime_error;
};

namespace {

double area(const box& b) { return double(b.x) * b.y; }

std::string shrink(leveret::context& context, std::string path, std::optional<int> width) {
  if (path.empty()) leveret::reject("no path");
  if (context.retry_count() == 0) throw std::runtime_error("first attempt of " + path);
  return path + " " + std::to_string(width.value_or(80));
}

struct model {
  double operator()(const std::vector<float>& values) const { return double(values.size()); }
};

float tenth(float value) { return value / 10; }

std::chrono::system_clock::time_point later(std::chrono::system_clock::time_point time, std::chrono::seconds by) {
  return time + by;
}

std::string whose(leveret::context& context) {
  return context.header("tenant").value_or("nobody") + (context.last_attempt() ? ", last attempt" : "");
}

int count_up(int run) {
  if (run < 3) leveret::retry_after(1ms, leveret::args(run + 1), /*charged=*/false);
  return run;
}

void open_image(const std::string& path) {
  try {
    throw std::out_of_range("the disk is empty");
  } catch (...) {
    std::throw_with_nested(no_such_image("cannot open " + path));
  }
}

void hang(leveret::context& context) {
  context.set_progress(0.5, "half");
  for (;;) std::this_thread::sleep_for(1s);
}

// Sends jobs to the worker that runs it, which needs a second thread, and says what became of them.
std::map<std::string, std::string> produce(const std::string& url) {
  constexpr auto patience = 120s;
  const leveret::producer producer(url);
  std::map<std::string, std::string> seen;

  auto chosen = producer.task("whose").header("tenant", "ann").id("order-17").priority(leveret::priority::high);
  const auto job = chosen.expires(1h).max_retries(0).send<std::string>();
  seen["result"] = job.result(patience);
  seen["state"] = job.id() + " " + job.state();
  seen["found"] = producer.job<std::string>("order-17").result(patience);

  const auto many = producer.send_many<int>("count_up", std::vector<int>{4, 5, 6});
  for (const int each : many.results(patience)) seen["many"] += std::to_string(each);

  const auto waiting = producer.task("count_up").delay(1h).send<int>(7);
  seen["waiting"] = waiting.wait_for(1ms) || waiting.progress() ? "began" : waiting.state();
  seen["cancelled"] = waiting.cancel() ? waiting.state() : "too late";

  try {
    producer.send<void>("open_image", "a.png").result(patience);
  } catch (const leveret::job_dead& dead) {
    seen["dead"] = dead.reason() + " " + std::to_string(dead.attempts()) + " " + dead.message();
  }

  leveret::fake_context fake;
  fake.headers["tenant"] = "bob";
  seen["fake"] = whose(fake);
  return seen;
}

// Returns how many of its jobs ran when this one ended.
int one_at_a_time(const std::string& /*customer*/) {
  static std::atomic<int> running{0};
  ++running;
  std::this_thread::sleep_for(20ms);
  return running--;
}

// Tells a parked Python job a value, and returns the state that the job had.
std::string approve(const std::string& url, const std::string& id) {
  const auto job = leveret::producer(url).job<void>(id);
  const std::string state = job.state();
  job.tell("approval", std::vector<int>{1, 2});
  return state;
}

// Gives each job the size of its call.
std::vector<leveret::or_error<int>> sizes(const std::vector<box>& boxes) {
  std::vector<leveret::or_error<int>> results(boxes.size(), int(boxes.size()));
  for (std::size_t i = 0; i < boxes.size(); ++i) {
    if (boxes[i].x < 0) results[i] = std::make_exception_ptr(leveret::rejected{"negative"});
  }
  return results;
}

int spend(leveret::context& context, int tokens) {
  if (context.retry_count() == 0) leveret::hold_limit(1ms);
  return tokens;
}

int lifespans = 0;

// Returns how many entries were booked before this one. The first attempt of entry 0 fails.
int book(leveret::context& context, int entry) {
  static std::atomic<int> booked{0};
  if (entry == 0 && context.retry_count() == 0) throw std::runtime_error("the books are closed");
  return booked++;
}

// Sends entries in strict order, and returns their ids.
std::vector<std::string> send_entries(const std::string& url) {
  const leveret::producer producer(url);
  std::vector<std::string> ids;
  for (int entry = 0; entry < 3; ++entry) {
    ids.push_back(producer.task("book").key("ann").strict_order().send<int>(entry).id());
  }
  return ids;
}

}  // namespace

LEVERET_TASKS(tasks) {
  tasks.add("area", area, arg("b"));
  tasks.add("shrink", shrink, arg("path"), arg("width") = 80).max_retries(1);
  tasks.add_per_thread("infer", [] { return model(); });
  tasks.add("tenth", tenth);
  tasks.add("later", later);
  tasks.add("whose", whose);
  tasks.add("count_up", count_up).max_retries(0);
  tasks.add("open_image", open_image).reject_on<no_such_image>();
  tasks.add("hang", hang).hard_limit(100ms).max_retries(0);
  tasks.add("produce", produce).max_retries(0);
  tasks.add("one_at_a_time", one_at_a_time, arg("customer")).limit(leveret::at_most(1).key("customer"));
  tasks.add("approve", approve).max_retries(0);
  tasks.add_batch("size", leveret::batch(2).wait(1min).group_by("label"), sizes);
  tasks.add("spend", spend, arg("tokens")).limit(leveret::at_most(100).per(1s).cost("tokens"));
  tasks.lifespan([] { ++lifespans; });
  tasks.add("lifespans", [] { return lifespans; }).memory_limit(4LL << 30);
  tasks.add("book", book).backoff(50ms, 100ms);
  tasks.add("send_entries", send_entries).max_retries(0);
}

int main(int argc, char** argv) {
  if (argc > 1 && std::string(argv[1]) == "embedded") {
    return leveret::embedded_worker(std::vector<std::string>(argv + 2, argv + argc)).run();
  }
  return leveret::run_worker(argc, argv);
}
