/// Notes in facts which queues exist, for python/leveret/_admin/queues/notes.py. AMQP cannot list queues, and the
/// broker logs an error for each question about a missing one. Used on the I/O thread only.
///
/// A program notes the queues that it creates. A worker also notes those that it reads, which an older version may have
/// created. A note that cannot be written is no error.
///
/// A note also says whether each message in the queue's dead queue is one job. That is so if a worker has found it
/// empty at its start, and none has packed dead records since.
#pragma once

#include <functional>
#include <string>

#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/facts.hpp"

namespace leveret::core::rabbitmq {

class queue_notes {
 public:
  queue_notes(reactor& r, operations& ops, sender& s, stream_facts& f);

  /// Calls `then` when the note is stored, or after a second.
  void note_created(const std::string& queue, std::function<void()> then);
  /// For workers, which read the facts anyway.
  void note_read(const std::string& queue, found_queue found);

 private:
  /// Asks the broker whether a queue exists, unless there is a note.
  void look_for(const std::string& queue, std::function<void(bool exists)> then);
  void note_usual_queues();
  void note_existing(const std::string& queue, found_queue found);
  void set(const std::string& name, const char* value);

  reactor& reactor_;
  operations& operations_;
  stream_facts& facts_;
  bool began_ = false;
};

}  // namespace leveret::core::rabbitmq
