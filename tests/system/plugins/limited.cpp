// A task that runs once an hour for each customer, and tasks that deal with parked jobs.
#include <chrono>
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>
#include <string>
#include <vector>

LEVERET_TASKS(tasks) {
  tasks.add(
           "render", [](std::string customer) { return customer; }, leveret::arg("customer") = "ann")
      .limit(leveret::at_most(1).per(std::chrono::hours(1)).key("customer"));
  tasks.add("state_of",
            [](const std::string& url, const std::string& id) { return leveret::producer(url).job<void>(id).state(); });
  tasks.add("tell", [](const std::string& url, const std::string& id, const std::string& name) {
    leveret::producer(url).job<void>(id).tell(name, std::vector<int>{1, 2});
  });
}
