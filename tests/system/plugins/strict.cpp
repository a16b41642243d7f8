// A task that fails at first, and one that sends its jobs in strict order.
#include <chrono>
#include <cstdlib>
#include <fstream>
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>
#include <stdexcept>
#include <string>
#include <tuple>
#include <vector>

LEVERET_TASKS(tasks) {
  tasks.add("append", [](const std::string& file, int number) {
    if (number < 0) std::_Exit(70);
    if (number == 1 && !std::ifstream(file + ".failed")) {
      std::ofstream(file + ".failed") << number;
      throw std::runtime_error("not now");
    }
    std::ofstream(file, std::ios::app) << number;
  });
  tasks.add("send_four", [](const std::string& url, const std::string& file) -> std::string {
    leveret::producer to(url);
    auto append = to.task("append");
    append.strict_order().key(17).send(file, 1);
    append.send_many(std::vector<std::tuple<std::string, int>>{{file, 2}, {file, 3}, {file, 4}});
    try {
      return append.delay(std::chrono::seconds(1)).send(file, 9);
    } catch (const std::invalid_argument& refused) {
      return refused.what();
    }
  });
}
