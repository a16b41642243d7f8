// A default task that reports progress, fails once, and returns its headers.
#include <leveret/worker.hpp>
#include <map>
#include <stdexcept>
#include <string>

namespace {

std::map<std::string, std::string> echo(leveret::context& context, const leveret::json& /*object*/) {
  context.set_progress(0.5);
  if (context.retry_count() == 0) throw std::runtime_error(context.header("tenant").value_or("no tenant"));
  return context.headers();
}

}  // namespace

LEVERET_TASKS(tasks) { tasks.add("echo", echo); }
