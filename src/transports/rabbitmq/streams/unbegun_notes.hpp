/// Tells the next worker that a message has returned to an ordered queue although its job has not begun. Without a
/// store, a job that starts only once would be dead after a return, and publishing it again would cost it its place.
/// Used on the I/O thread only.
///
/// Before the return, the worker sets the queue's fact to the message's id and the number of returns that it will have.
/// After any further return that number is wrong. So a note never has to be taken back, and one that is lost makes a
/// job dead, but never starts it twice.
#pragma once

#include <functional>
#include <string>

#include "transports/rabbitmq/streams/facts.hpp"

namespace leveret::core::rabbitmq {

/// Calls `then` when the note is stored, or that has failed.
void note_unbegun(stream_facts& facts, const std::string& queue, const std::string& note, std::function<void()> then);
/// Whether this is the queue's note. False if the facts cannot be read.
void is_unbegun(stream_facts& facts, const std::string& queue, const std::string& note, std::function<void(bool)> then);

}  // namespace leveret::core::rabbitmq
