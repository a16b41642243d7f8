/// The C++ side of a day. As a plugin it has a task that writes the ledger, as application.py does. As a program it
/// prints the states of jobs: `native URL ID...`.
#include <fcntl.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <iostream>
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>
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

std::string work(leveret::context& context, const std::string& name, double seconds, std::uint32_t fails) {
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

}  // namespace

LEVERET_TASKS(tasks) { tasks.add("native", work); }

int main(int argc, char** argv) try {
  const std::vector<std::string> words(argv + 1, argv + argc);
  const leveret::producer producer(words.at(0));
  for (std::size_t i = 1; i < words.size(); ++i) std::cout << producer.job<void>(words[i]).state() << "\n";
} catch (const std::exception& error) {
  std::cerr << error.what() << "\n";
  return 1;
}
