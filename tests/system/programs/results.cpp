// Waits for results in each way that leveret/job.hpp has. Prints one line for each, which cpp/test_results.py reads.
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <iostream>
#include <leveret/producer.hpp>
#include <string>
#include <thread>
#include <tuple>
#include <vector>

using namespace std::chrono_literals;

namespace {

constexpr auto kPatience = 120s;

void one(const leveret::producer& producer) {
  const leveret::job<double> job = producer.task("scale").send<double>(2.5, 4);
  std::cout << "one " << job.result(kPatience) << ' ' << job.wait_for(0s) << ' ' << job.state() << '\n';
  producer.send<void>("nothing").result(kPatience);
  const auto text = producer.send<leveret::json>("echo", std::vector<int>{1, 2}).result(kPatience);
  std::cout << "json " << text.text() << '\n';
  try {
    const double found = producer.job<double>(job.id()).result(kPatience);
    std::cout << "found " << found << '\n';
    const auto gone = producer.job<double>("01936c7a-0000-7000-8000-000000000000/1");
    if (gone.state() == "unknown") gone.result(kPatience);
  } catch (const leveret::not_found& wrong) {
    std::cout << "gone " << wrong.what() << '\n';
  } catch (const leveret::unsupported& wrong) {
    std::cout << "unsupported " << wrong.what() << '\n';
  }
}

void many(const leveret::producer& producer) {
  std::vector<std::tuple<double, double>> rows;
  for (int n = 0; n < 10'000; ++n) rows.emplace_back(n, 2);
  const leveret::jobs<double> jobs = producer.send_many<double>("scale", rows);
  double at = 0;
  for (const double each : jobs.results(kPatience)) {
    if (each != 2 * at++) std::cout << "wrong " << each << '\n';
  }
  std::cout << "many " << at << ' ' << jobs[9999].result(kPatience) << '\n';
}

/// Jobs that threads send at the same time share messages; each still gets its own result.
void threads(const leveret::producer& producer) {
  std::vector<std::thread> all;
  std::vector<int> wrong(16);
  for (int n = 0; n < 16; ++n) {
    all.emplace_back([&producer, &wrong, n] {
      for (int i = 0; i < 50; ++i) {
        const double result = producer.send<double>("scale", n, i).result(kPatience);
        if (result != n * i) ++wrong[static_cast<std::size_t>(n)];
      }
    });
  }
  for (std::thread& each : all) each.join();
  int sum = 0;
  for (const int each : wrong) sum += each;
  std::cout << "threads " << sum << '\n';
}

template <class F>
void failure(const char* name, F&& send) {
  try {
    send();
    std::cout << name << " succeeded\n";
  } catch (const leveret::job_dead& dead) {
    std::cout << name << ' ' << dead.reason() << '|' << dead.type() << '|' << dead.message() << '|' << dead.attempts()
              << '\n';
  } catch (const leveret::job_cancelled&) {
    std::cout << name << " cancelled\n";
  } catch (const leveret::job_expired&) {
    std::cout << name << " expired\n";
  } catch (const leveret::timed_out& late) {
    std::cout << name << ' ' << late.what() << '\n';
  } catch (const std::invalid_argument& wrong) {
    std::cout << name << ' ' << wrong.what() << '\n';
  }
}

/// A job that waits, and is cancelled: on a busy machine, too, its worker hears of that within the delay.
leveret::job<double> cancelled(const leveret::producer& producer) {
  auto waiting = producer.task("scale").delay(10s).send<double>(1, 2);
  std::cout << "state " << waiting.state() << ' ' << waiting.cancel() << '\n';
  return waiting;
}

void failures(const leveret::producer& producer) {
  failure("broken", [&] { producer.send<void>("broken").result(kPatience); });
  failure("failing", [&] { producer.send<void>("failing").result(kPatience); });
  failure("arguments", [&] { producer.send<void>("scale", "x", 1).result(kPatience); });
  failure("type", [&] { producer.send<int>("echo", "x").result(kPatience); });
  failure("late", [&] { producer.task("scale").queue("nobody").send<double>(1, 2).result(50ms); });
  const auto absent = producer.task("absent").delay(1h).send<void>();
  failure("absent", [&] { absent.result(50ms); });
  failure("expired", [&] { producer.task("scale").delay(2s).expires(1s).send<double>(1, 2).result(kPatience); });
  std::cout << "soft " << producer.send<bool>("soft").result(kPatience) << '\n';
  const auto running = producer.send<bool>("endless");
  while (!running.progress()) std::this_thread::sleep_for(5ms);
  std::cout << "running " << *running.progress()->fraction << running.progress()->text << ' ' << running.cancel() << ' '
            << running.result(kPatience) << '\n';
}

void options(const leveret::producer& producer) {
  const auto job = producer.task("seen").header("tenant", "acme").header("try", 3).send<std::string>();
  std::cout << "seen " << job.result(kPatience) << ' ' << job.state() << '\n';
  try {
    const auto chosen = producer.task("scale").id("order-17").send<double>(2, 2);
    std::cout << "chosen " << chosen.result(kPatience) << ' ' << chosen.id() << '\n';
  } catch (const leveret::unsupported& wrong) {
    std::cout << "chosen " << wrong.what() << '\n';
  }
  const auto low = producer.task("scale").priority(leveret::priority::low).send<double>(2, 3);
  const auto high = producer.task("scale").priority(leveret::priority::high).send<double>(2, 4);
  std::cout << "priority " << low.result(kPatience) << high.result(kPatience) << '\n';
  producer.send<void>("polite").result(kPatience);  // it asks for three retries, and may have none
  std::cout << "polite done\n";
  std::cout << "collected " << producer.send<std::string>("collect", 1).result(kPatience) << '\n';
  failure("limit", [&] { producer.task("endless").max_retries(0).hard_limit(200ms).send<bool>().result(kPatience); });
}

/// A child process uses its parent's producer, but not its jobs.
void forked(const leveret::producer& producer) {
  const auto before = producer.task("scale").send<double>(1, 2);
  std::cout << std::flush;
  const pid_t child = ::fork();
  if (child == 0) {
    std::cout << "child " << producer.task("scale").send<double>(3, 4).result(kPatience) << ' ';
    try {
      std::cout << before.result(kPatience) << std::endl;
    } catch (const leveret::closed& wrong) {
      std::cout << wrong.what() << std::endl;
    }
    ::_exit(0);
  }
  int status = -1;
  ::waitpid(child, &status, 0);
  std::cout << "parent " << status << ' ' << before.result(kPatience) << '\n';
}

}  // namespace

int main() {
  const leveret::producer producer;
  std::cout << std::boolalpha;
  const leveret::job<double> waiting = cancelled(producer);
  one(producer);
  many(producer);
  threads(producer);
  failures(producer);
  options(producer);
  forked(producer);
  failure("waiting", [&] { waiting.result(kPatience); });
}
