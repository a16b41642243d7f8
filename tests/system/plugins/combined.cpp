// Imports have a quota, and share each customer's places with its chat.
#include <chrono>
#include <leveret/worker.hpp>
#include <string>

LEVERET_TASKS(tasks) {
  const auto places = leveret::at_most(2).key("tenant").name("places");
  const auto echo = [](std::string tenant) { return tenant; };
  tasks.add("import", echo, leveret::arg("tenant"))
      .limit(places)
      .limit(leveret::at_most(3).per(std::chrono::hours(1)).key("tenant").name("quota"));
  tasks.add("chat", echo, leveret::arg("tenant")).limit(places);
}
