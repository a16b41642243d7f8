#include "transports/rabbitmq/streams/queue_notes.hpp"

#include <memory>
#include <utility>

#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kQueueFact = "queue/";
constexpr const char* kExists = "{}";
constexpr const char* kCountsDead = R"({"counts_dead":true})";
constexpr const char* kMissing = "missing";
constexpr std::size_t kMaxNotes = 20'000;
constexpr std::chrono::seconds kNotedIn{1};

// Programs never look for the other queues.
bool needs_note(const std::string& queue) {
  return has_dead_queue(queue) && (needs_fact(queue) || retry_queue(queue) == queue);
}

}  // namespace

queue_notes::queue_notes(reactor& r, operations& ops, sender& s, stream_facts& f)
    : reactor_(r), operations_(ops), facts_(f) {
  s.on_packed([this](const std::string& queue) {
    if (facts_.known().value(kQueueFact + queue) == kCountsDead) set(kQueueFact + queue, kExists);
  });
}

void queue_notes::note_created(const std::string& queue, std::function<void()> then) {
  if (!needs_note(queue) || needs_fact(queue)) return then();
  const auto once = [open = std::make_shared<std::function<void()>>(std::move(then))] {
    if (*open) std::exchange(*open, nullptr)();
  };
  reactor_.after(kNotedIn, once);
  facts_.set_unread({{kQueueFact + queue, kExists}}, [once](const maybe_failure&) { once(); });
}

void queue_notes::note_read(const std::string& queue, found_queue found) {
  if (!needs_note(queue)) return;
  facts_.when_read([this, queue, found] {
    if (!std::exchange(began_, true)) note_usual_queues();
    if (needs_fact(queue)) return set(std::string(kPriorityFact) + queue, kExists);
    const bool noted = facts_.known().value(kQueueFact + queue).value_or(kMissing) != kMissing;
    if (noted || is_ordered(queue) || is_shard(queue)) return note_existing(queue, found);
    // A note on a queue says that its parts have notes too. The worker finds the other parts by itself.
    const std::string ordered = ordered_queue(queue, 0);
    look_for(ordered, [this, queue, found, ordered](bool exists) {
      if (exists && !facts_.known().value(kQueueFact + ordered)) set(kQueueFact + ordered, kExists);
      note_existing(queue, found);
    });
  });
}

void queue_notes::note_existing(const std::string& queue, found_queue found) {
  const std::string name = kQueueFact + queue;
  if (facts_.known().value(name) == kCountsDead) return;
  if (found.created) return set(name, kCountsDead);
  if (!found.ours) return set(name, kExists);  // it may have no dead queue
  count_queue(operations_, dead_queue(queue), [this, name](const queue_stats& dead, const maybe_failure& why) {
    if (facts_.known().value(name) == kCountsDead) return;  // another worker has counted earlier
    set(name, !why && dead.ready == 0 && dead.consumers == 0u ? kCountsDead : kExists);
  });
}

// Commands look for these two queues if a person names none.
void queue_notes::note_usual_queues() {
  // Nothing removes the note of a deleted queue. Without notes, programs ask the broker.
  if (const std::vector<std::string> notes = facts_.known().names(kQueueFact); notes.size() > kMaxNotes) {
    std::vector<fact> removed;
    removed.reserve(notes.size());
    for (const std::string& name : notes) removed.push_back({name, std::nullopt});
    facts_.set(std::move(removed), [](const maybe_failure&) {});
  }
  for (const std::string queue : {"default", kNativeQueue}) {
    look_for(queue, [this, name = kQueueFact + queue](bool exists) {
      if (!exists && !facts_.known().value(name)) set(name, kMissing);
    });
  }
}

void queue_notes::look_for(const std::string& queue, std::function<void(bool exists)> then) {
  if (const auto noted = facts_.known().value(kQueueFact + queue)) return then(noted != kMissing);
  count_queue(operations_, queue, [then = std::move(then)](const queue_stats&, const maybe_failure& why) {
    if (!why || why->code == errc::not_found) then(!why);
  });
}

void queue_notes::set(const std::string& name, const char* value) {
  if (facts_.known().value(name) != value) facts_.set({{name, value}}, [](const maybe_failure&) {});
}

}  // namespace leveret::core::rabbitmq
