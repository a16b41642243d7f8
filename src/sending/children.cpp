#include "sending/children.hpp"

#include <tuple>
#include <utility>

#include "gates/stored_form.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

/// About as much is staged in one transaction.
constexpr std::size_t kStagedBytes = 1u << 20;
constexpr std::size_t kBytesOfAMessage = 500;
/// A worker has the results of all its messages in memory until they are stored, which takes longer for children.
constexpr std::uint32_t kChildrenOfAMessage = 250;
constexpr std::size_t kNumberDigits = 10;

auto shared_by_jobs(const envelope& e) { return std::tie(e.queue, e.shards, e.ended, e.max_crashes); }

}  // namespace

child_sender::child_sender(client& through, std::string parent, std::string steps, unix_ms since)
    : client_(through),
      parent_(std::move(parent)),
      steps_(std::move(steps)),
      since_(since),
      group_(make_message_id(wall_clock_now(), system_random())) {}

void child_sender::add(const envelope& e, start_time start, std::string_view task, std::string_view line) {
  const bool joins = jobs_ > 0 && jobs_ < kChildrenOfAMessage && e.chosen_id.empty() && to_.chosen_id.empty() &&
                     task == task_ && start == start_ && shared_by_jobs(e) == shared_by_jobs(to_) &&
                     lines_.size() + line.size() <= client_.state_->batch_bytes(e);
  if (!joins) {
    end_message();
    if (bytes_ >= kStagedBytes) static_cast<void>(client_.change_gates(take_changes()));
    to_ = e;
    start_ = start;
    task_ = task;
  }
  lines_.append(line);
  ++jobs_;
}

void child_sender::end_message() {
  if (jobs_ == 0) return;
  client::state& s = *client_.state_;
  to_.due = start_.due();
  to_.want_results = false;  // not at this client's address
  if (to_.is_too_small_for(lines_)) to_ = to_.for_large();
  if (lines_.size() > kSmallBytes) s.check_size(to_.queue, lines_.size());
  s.prepare(to_);
  const std::uint32_t shard = s.take_shard(to_);
  if (to_.shards > 1) s.shards.answered(to_.queue, shard);
  message m = s.compose(to_.chosen_id.empty() ? to_ : claiming_id(to_), shard, lines_, jobs_, true);
  m.reply = reply_of_group(group_);
  std::string key = std::to_string(children_);
  key.insert(0, kNumberDigits - key.size(), '0');
  const sent_children sent{to_.chosen_id.empty() ? m.id : to_.chosen_id, jobs_, std::string(without_large(to_.queue)),
                           task_};
  changes_.entries.push_back({sent_gate(group_), std::move(key), sent_text(sent)});
  if (s.options.on_publish) captured_.push_back(m);
  changes_.staged.push_back({group_, messages_++, std::move(m)});
  bytes_ += lines_.size() + kBytesOfAMessage;
  children_ += std::exchange(jobs_, 0);
  lines_.clear();
}

gate_changes child_sender::take_changes() {
  bytes_ = 0;
  changes_.kept = {{steps_, parent_}, {sent_gate(group_), parent_, steps_}};
  return std::exchange(changes_, {});
}

void child_sender::keep(std::string key, std::string value) {
  changes_.entries.push_back({steps_, std::move(key), std::move(value)});
}

gate_answer child_sender::finish(std::string key, std::string value) {
  end_message();
  gate_changes last = take_changes();
  last.opening = group_opening{
      group_, messages_, children_, {steps_, std::move(key), std::move(value)}, {ends_gate(group_), parent_, steps_},
      since_};
  gate_answer answer = client_.change_gates(last);
  if (answer.opening == opening_status::opened) {
    for (const message& m : captured_) client_.state_->options.on_publish(m);
  }
  return answer;
}

}  // namespace leveret::core
