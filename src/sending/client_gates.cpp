// The part of client.hpp that reads and changes gates.
#include <algorithm>
#include <map>
#include <string>
#include <thread>
#include <unordered_set>
#include <utility>
#include <vector>

#include "gates/stored_form.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kChildrenAtOnce = 1000;
constexpr std::size_t kTimeDigits = 15;

parts::gate_store& gates_of(transport& t, const char* doing) {
  if (t.gates() != nullptr) return *t.gates();
  throw unsupported(keeps_no_gates(t.where_broker(), doing).text);
}

/// Every change of gates may be repeated. A step whose result cannot be kept would have to run again.
template <class Call>
auto through_outage(client::clock::time_point deadline, const Call& call) {
  for (;;) {
    try {
      return call();
    } catch (const broker_unavailable&) {
      if (client::clock::now() >= deadline) throw;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
}

/// The gates of those groups that have unfinished or failed children, of the last job with each id, unless it has
/// returned.
std::vector<std::string> open_groups(const std::vector<gate_info>& gates, bool with_undos) {
  const std::map<std::string, job_gates> last = last_gates(gates);
  std::vector<std::string> open;
  for (const gate_info& each : gates) {
    const auto of_job = last.find(each.job);
    if (of_job == last.end() || of_job->second.steps != each.owner || of_job->second.has_returned) continue;
    if (of_job->second.undoes && !with_undos) continue;
    if (each.entries - each.failed < each.children) open.push_back(each.gate);
  }
  return open;
}

}  // namespace

gate_answer client::change_gates(const gate_changes& changes) {
  return through_outage(state_->publish_deadline(), [&] {
    return state_->wait_for<gate_answer>([&](transport& t, const auto& then) {
      gates_of(t, "keep steps, children or messages for a job").change_gates(changes, then);
    });
  });
}

std::vector<gate_info> client::read_gates(const gate_query& query) {
  return state_->wait_for<std::vector<gate_info>>(
      [&](transport& t, const auto& then) { gates_of(t, "read steps, children or limits").read_gates(query, then); });
}

entry_page client::read_entries(const entry_query& query) {
  return state_->wait_for<entry_page>(
      [&](transport& t, const auto& then) { gates_of(t, "read steps or children").read_entries(query, then); });
}

void client::tell(const std::string& job_id, const std::string& name, std::string value) {
  std::string_view root;
  std::uint32_t line = 0;
  if (!split_job_id(job_id, root, line)) {
    throw std::invalid_argument("cannot tell \"" + job_id + "\": that is not a job id (<message id>/<line>)");
  }
  std::string time = is_unique_id(root) ? "0" : std::to_string(state_->time_for_chosen({std::string(root)}));
  time.insert(0, kTimeDigits - std::min(time.size(), kTimeDigits), '0');
  gate_changes changes;
  changes.kept.push_back({told_gate(job_id), job_id});
  gate_entry& entry = changes.entries.emplace_back(gate_entry{told_gate(job_id), name + '\n' + time, std::move(value)});
  // Another value goes behind the earlier ones. The job takes it if those do not have the type that it asks for.
  for (;;) {
    const std::optional<std::string> earlier = change_gates(changes).earlier.at(0);
    if (!earlier || *earlier == entry.value) break;
    entry.key.append(" ").append(std::to_string(wall_clock_now()));
  }
  // So that a job that gets the id next, from any program, does not take the value for its own.
  if (!is_unique_id(root)) std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

// A job that has been cancelled cannot start more children, so none is missed.
void client::cancel_children(const std::vector<std::string>& parents, bool terminate) {
  std::vector<std::string> groups = open_groups(read_gates({{}, parents}), terminate);
  std::vector<std::string> children;
  const auto cancel_unfinished = [&](const std::string& ends) {
    // A failed child may have been replayed, or have children that go on. But a chosen id may belong to another job.
    std::unordered_set<std::string> finished;
    for (entry_query query{ends, children}; !query.keys.empty();) {
      const entry_page page = read_entries(query);
      for (const gate_entry& end : page.entries) {
        if (!end.failed || !is_unique_id(std::string_view(end.key).substr(0, end.key.rfind('/'))))
          finished.insert(end.key);
      }
      if (!page.more) break;
      query.keys.erase(query.keys.begin(),
                       std::find(query.keys.begin(), query.keys.end(), page.entries.back().key) + 1);
    }
    const auto has_finished = [&finished](const std::string& id) { return finished.count(id) != 0; };
    children.erase(std::remove_if(children.begin(), children.end(), has_finished), children.end());
    if (children.empty()) return;
    static_cast<void>(cancel_only(children, terminate));
    for (std::string& gate : open_groups(read_gates({{}, children}), terminate)) groups.push_back(std::move(gate));
    children.clear();
  };
  while (!groups.empty()) {
    const std::string ends = std::move(groups.back());
    groups.pop_back();
    for (entry_query query{sent_gate(group_of_gate(ends))};;) {
      const entry_page page = read_entries(query);
      for (const gate_entry& entry : page.entries) {
        const sent_children sent = read_sent(entry.value).value_or(sent_children{});
        for (std::uint32_t line = 1; line <= sent.jobs; ++line) {
          children.push_back(make_job_id(sent.root, line));
          if (children.size() == kChildrenAtOnce) cancel_unfinished(ends);
        }
      }
      if (!page.more) break;
      query.from = page.entries.back().key + '\0';
    }
    cancel_unfinished(ends);
  }
}

}  // namespace leveret::core
