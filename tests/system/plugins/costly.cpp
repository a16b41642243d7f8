// A task with a limit in tokens. It holds its limit if it gets 429 of them. Another one holds a limit by its name.
#include <chrono>
#include <leveret/worker.hpp>
#include <string>

LEVERET_TASKS(tasks) {
  const auto ask = [](const std::string& /*tenant*/, int tokens) {
    if (tokens == 429) leveret::hold_limit(std::chrono::hours(1));
    return tokens;
  };
  tasks.add("ask", ask, leveret::arg("tenant"), leveret::arg("tokens"))
      .limit(leveret::at_most(1000).per(std::chrono::hours(1)).key("tenant").cost("tokens"));

  const auto chat = [](const std::string& /*tenant*/, bool is_refused) {
    if (is_refused) leveret::hold_limit("plan", std::chrono::hours(1));
  };
  tasks.add("chat", chat, leveret::arg("tenant"), leveret::arg("is_refused"))
      .limit(leveret::at_most(10).per(std::chrono::hours(1)).key("tenant").name("plan"))
      .limit(leveret::at_most(100).per(std::chrono::hours(1)).name("api"));
}
