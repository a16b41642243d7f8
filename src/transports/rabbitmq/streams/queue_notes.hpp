/// Notes in facts which queues exist, for python/leveret/_admin/queue_notes.py. AMQP cannot list queues, and the broker
/// logs an error for each question about a missing one. Used on the I/O thread only.
///
/// A program notes the queues that it creates. A worker also notes those that it reads, which an older version may have
/// created. A note that cannot be written is no error.
#pragma once

#include <functional>
#include <string>

#include "transports/rabbitmq/streams/facts.hpp"

namespace leveret::core::rabbitmq {

class queue_notes {
 public:
  queue_notes(reactor& r, operations& ops, stream_facts& f) : reactor_(r), operations_(ops), facts_(f) {}

  /// Calls `then` when the note is stored, or after a second.
  void note_created(const std::string& queue, std::function<void()> then);
  /// For workers, which read the facts anyway.
  void note_read(const std::string& queue);

 private:
  /// Asks the broker whether a queue exists, unless there is a note.
  void look_for(const std::string& queue, std::function<void(bool exists)> then);
  void note_usual_queues();
  void set(const std::string& name, const char* value);

  reactor& reactor_;
  operations& operations_;
  stream_facts& facts_;
  bool began_ = false;
};

}  // namespace leveret::core::rabbitmq
