/// The C++ side of a day. As a plugin it has tasks that write the ledger, as application.py does. As a program it
/// prints the states of jobs: `native URL ID...`.
#include <fcntl.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <iostream>
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>
#include <map>
#include <stdexcept>
#include <string>
#include <thread>
#include <vector>

namespace {

void note(const std::string& what, const std::string& job, const std::string& fields) {
  const std::chrono::duration<double> now = std::chrono::steady_clock::now().time_since_epoch();
  const std::string line = "\n{\"time\":" + std::to_string(now.count()) + R"(,"what":")" + what + R"(","job":")" + job +
                           "\"," + fields + "}\n";
  const int file = open("ledger", O_WRONLY | O_APPEND | O_CLOEXEC);
  const ssize_t written = write(file, line.data(), line.size());
  close(file);
  if (written < 0) throw std::runtime_error("cannot write the ledger");
}

bool exists(const std::string& file) { return access(file.c_str(), F_OK) == 0; }

std::string work(leveret::context& context, const std::string& name, double seconds, std::uint32_t fails,
                 std::uint32_t /*tokens*/) {
  static std::atomic<int> runs{0};
  const std::string process = std::to_string(getpid());
  const std::string run = R"("run":")" + process + "-" + std::to_string(++runs) + "\"";
  note("began", name,
       run + ",\"attempt\":" + std::to_string(context.retry_count()) + ",\"worker\":" + std::to_string(getppid()) +
           ",\"process\":" + process + R"(,"id":")" + std::string(context.job_id()) + "\"");
  std::this_thread::sleep_for(std::chrono::duration<double>(seconds));
  while (exists("hold")) std::this_thread::sleep_for(std::chrono::milliseconds(50));
  const bool raises = context.retry_count() < fails && !exists("mended-" + name);
  note("left", name, run + (raises ? R"(,"how":"raised")" : R"(,"how":"returned")"));
  if (raises) throw std::runtime_error(name);
  return name;
}

/// As in limits.py, by the ends of their tasks' names.
std::map<std::string, std::vector<leveret::at_most>> sets_of_limits() {
  using leveret::at_most;
  if (!exists("gates")) return {{"", {}}};
  const at_most permits = at_most(2).header("customer").name("permits");
  const at_most tokens = at_most(12).cost("tokens").name("tokens");
  const at_most rate = at_most(36).per(std::chrono::milliseconds(100)).cost("tokens").name("tokens");
  const at_most machines = at_most(3).name("machines");
  const at_most calls = at_most(3).per(std::chrono::milliseconds(200)).header("customer").name("calls");
  const at_most documents = at_most(1).header("document").name("documents");
  const at_most quota = at_most(2).per(std::chrono::hours(24)).header("customer").name("quota");
  return {{"", {}},
          {"-limit", {permits}},
          {"-limit-cost", {rate, tokens}},
          {"-limit-machine", {machines, permits}},
          {"-limit-fair", {rate, permits}},
          {"-limit-document", {machines, documents, calls}},
          {"-limit-call", {calls}},
          {"-limit-import", {quota, permits}},
          {"-limit-export", {quota, calls}}};
}

}  // namespace

LEVERET_TASKS(tasks) {
  using leveret::arg;
  for (const auto& [end, limits] : sets_of_limits()) {
    for (const char* const begin : {"native", "native-strict"}) {
      auto task = tasks.add(begin + end, work, arg("name"), arg("seconds"), arg("fails"), arg("tokens"));
      for (const leveret::at_most& limit : limits) task.limit(limit);
    }
  }
}

int main(int argc, char** argv) try {
  const std::vector<std::string> words(argv + 1, argv + argc);
  const leveret::producer producer(words.at(0));
  for (std::size_t i = 1; i < words.size(); ++i) std::cout << producer.job<void>(words[i]).state() << "\n";
} catch (const std::exception& error) {
  std::cerr << error.what() << "\n";
  return 1;
}
