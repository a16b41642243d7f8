/// The jobs of one send whose results the program waits for. C++ producers use them through leveret/library.h.
#pragma once

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "jobs/job_view.hpp"
#include "sending/client.hpp"
#include "sending/ordered_publisher.hpp"

namespace leveret::core {

/// How a job ended. The views are valid as long as the message_ends that returned them.
struct awaited_end {
  job_state how = job_state::unknown;  ///< if it is not finished, the job has not ended
  std::uint32_t attempts = 0;
  std::string_view result;  ///< a JSON value
  std::string_view reason;
  std::string_view error;
};

/// The ends of one message's jobs, as far as they are known. Thread-safe.
class message_ends {
 public:
  using clock = std::chrono::steady_clock;

  /// `jobs`: the number of jobs in the message; 0: unknown. `pushed`: this client sent the message, so its results are
  /// sent back. Otherwise they are looked up, if the broker supports that.
  message_ends(std::shared_ptr<client> asked, std::string id, std::uint32_t jobs, bool pushed);
  ~message_ends();
  message_ends(const message_ends&) = delete;
  message_ends& operator=(const message_ends&) = delete;

  [[nodiscard]] const std::string& id() const noexcept { return id_; }
  /// Waits for the end of the job in a line (the first line is 1). Not finished: the deadline has passed. Throws
  /// what the client throws, and unsupported if the results are no longer available.
  [[nodiscard]] awaited_end wait(std::uint32_t line, clock::time_point deadline);
  /// The end of a job that a look-up has found finished. A cancelled or dead job may have no result.
  [[nodiscard]] awaited_end end_of(const job_view& job);

 private:
  using rows = std::vector<awaited_end>;

  void read(std::string_view chunk, bool in_order, rows& into);
  void keep(std::vector<result_chunk> chunks);
  void look_up();
  std::string_view keep_text(std::string text) {
    return text.empty() ? std::string_view() : texts_.emplace_back(std::move(text));
  }

  const std::shared_ptr<client> client_;
  const std::string id_;
  const std::uint32_t jobs_;
  const bool pushed_;
  std::mutex mutex_;
  std::condition_variable changed_;
  rows rows_;                      // by line
  std::deque<std::string> texts_;  // the texts that the rows refer to
  std::string_view stored_;        // everything that the store had at the last query
  bool taking_ = false;            // a thread is asking the broker
};

/// The place of each job of a send.
class awaited_jobs {
 public:
  /// Without a task, the jobs were not sent by this program, and may not exist.
  awaited_jobs(std::shared_ptr<client> asked, std::string task, std::string queue);

  /// Adds a message with all its jobs, or, if `only_line` is not 0, with the single job in that line.
  void add(std::shared_ptr<message_ends> message, std::uint32_t jobs, std::uint32_t only_line = 0);
  /// For jobs with ordering keys: the place of each job in the added messages.
  void set_places(std::vector<ordered_batch::place> places) { places_ = std::move(places); }

  [[nodiscard]] std::size_t size() const noexcept;
  [[nodiscard]] std::string id(std::size_t index) const { return id_of(index).shown(); }
  /// `<message id>/<line>`, also for a chosen id.
  [[nodiscard]] std::string broker_id(std::size_t index) const { return id_of(index).text(); }
  /// As `message_ends::wait`. Throws not_found if no result can come any more.
  [[nodiscard]] awaited_end wait(std::size_t index, message_ends::clock::time_point deadline) const;
  [[nodiscard]] job_state state(std::size_t index) const;
  /// The end of an error's text: why the last wait that timed out got no result.
  [[nodiscard]] std::string why_missing() const;
  [[nodiscard]] client& asked() const noexcept { return *client_; }

 private:
  struct part {
    std::shared_ptr<message_ends> ends;
    std::size_t end;  // the number of jobs up to here
    std::uint32_t first_line;
  };
  struct place {
    message_ends* message;
    std::uint32_t line;
  };
  [[nodiscard]] place find(std::size_t index) const;
  [[nodiscard]] job_id id_of(std::size_t index) const;

  std::shared_ptr<client> client_;
  std::string task_;
  std::string queue_;
  std::vector<part> parts_;
  std::vector<ordered_batch::place> places_;
  std::unique_ptr<std::atomic<std::size_t>> last_late_ = std::make_unique<std::atomic<std::size_t>>(0);
};

/// Gives all jobs of a message that several threads shared the same record of its ends, because each result comes only
/// once.
class shared_messages {
 public:
  /// Call this once for each job of the message that was sent.
  [[nodiscard]] std::shared_ptr<message_ends> find(const std::shared_ptr<client>& asked, const published& message);

 private:
  struct entry {
    std::shared_ptr<message_ends> ends;
    std::uint32_t left;  // its jobs that have not asked yet
  };
  std::mutex mutex_;
  std::unordered_map<std::string, entry> open_;
};

}  // namespace leveret::core
