#include "transports/rabbitmq/streams/unbegun_notes.hpp"

#include <utility>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kUnbegunFact = "unbegun/";

}  // namespace

void note_unbegun(stream_facts& facts, const std::string& queue, const std::string& note, std::function<void()> then) {
  facts.set({{kUnbegunFact + queue, note}}, [then = std::move(then)](const maybe_failure&) { then(); });
}

void is_unbegun(stream_facts& facts, const std::string& queue, const std::string& note,
                std::function<void(bool)> then) {
  const auto is_noted = [&facts, name = kUnbegunFact + queue, note] { return facts.known().value(name) == note; };
  if (is_noted()) return then(true);
  // The message may have overtaken its note. A read waits for this program's own change, which comes after the note.
  facts.set({{kUnbegunFact, std::nullopt}}, [&facts, is_noted, then = std::move(then)](const maybe_failure&) {
    facts.read(0, [is_noted, then](const changed_facts&, const maybe_failure&) { then(is_noted()); });
  });
}

}  // namespace leveret::core::rabbitmq
