/// Collects the results of a message's jobs, from one or several threads, until they are stored. Results of consecutive
/// lines become one line of a chunk (`{"line":1,"results":[…]}`), because the names of the lines would otherwise be
/// most of the text. For many empty results, only their number is written (`{"line":1,"count":700,…}`).
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

struct failed_line;

/// The results by message. If there are several threads, the caller's lock guards it.
class result_collector {
 public:
  /// For a message with this id, and for lines of other messages that it now contains. Both views must outlive the
  /// collector.
  result_collector(std::string_view own_id, std::string_view reply) : own_id_(own_id), reply_(reply) {}

  /// `json` is one value, or empty for none. `started`: when the attempt began, or 0 if that is not needed.
  void add(std::string_view id, std::uint32_t line, std::string_view json, unix_ms started = 0) {
    if (started != 0) add_start(is_own(id) ? own_ : part_of(id), line, started);
    if (!is_own(id)) {
      add_to(part_of(id), line, json);
    } else if (json.empty() && !own_.runs.empty() && own_.runs.back().goes_on(line, true)) {
      ++own_.runs.back().count;
    } else {
      add_to(own_, line, json);
    }
  }
  void add_dead(std::string_view id, std::uint32_t line, std::string_view reason, std::string_view error,
                std::uint32_t attempts);
  void add_expired(std::string_view id, std::uint32_t line, std::string_view error = {}, std::uint32_t attempts = 0);
  void add_cancelled(std::string_view id, std::uint32_t line);
  /// Does one of these three if the job of `failure` has ended, and notes its start.
  void add_failure(std::string_view id, std::uint32_t line, const failed_line& failure, std::string_view dead_reason,
                   std::uint32_t attempts);

  /// Takes the results since the last call.
  [[nodiscard]] result_collector take() noexcept {
    return {own_id_, reply_, std::exchange(own_, {}), std::exchange(others_, {})};
  }

  /// Writes the results of several collectors, as one or more chunks for each message (kChunkBytes).
  [[nodiscard]] static std::vector<result_chunk> write(const std::vector<result_collector>& all);

 private:
  /// The most lines in a run, so that its text does not become longer than a written run.
  static constexpr std::uint32_t kRunLines = 256;
  /// Short results of `count` consecutive lines, starting at `line`. Their text, with a comma behind each, ends at
  /// `end` in the part's texts, where the text of the next run begins. A run of empty results has no text.
  struct run {
    std::uint32_t line;
    std::uint32_t count;
    std::uint32_t end;
    bool nothings;

    [[nodiscard]] bool goes_on(std::uint32_t with, bool nothing) const noexcept {
      return with == line + count && count < kRunLines && nothing == nothings;
    }
  };
  struct part {
    std::string id;                         // only for other messages
    std::string lines;                      // results with their own lines
    std::uint32_t first_line = UINT32_MAX;  // of `lines`, like the next one
    std::uint32_t last_line = 0;
    std::vector<run> runs;
    std::vector<result_chunk::start> starts;
    std::string texts;      // with spare room, because appending to a string is a third of the cost of a short result
    std::size_t bytes = 0;  // used bytes of `texts`
  };
  /// A run that is being written to a chunk.
  struct told_run {
    std::uint32_t line;
    std::uint32_t count;
    std::string_view text;
  };

  result_collector(std::string_view own_id, std::string_view reply, part own, std::vector<part> others)
      : own_id_(own_id), reply_(reply), own_(std::move(own)), others_(std::move(others)) {}

  /// Compares addresses, because nearly all results refer to the same text.
  [[nodiscard]] bool is_own(std::string_view id) const noexcept {
    return id.data() == own_id_.data() && id.size() == own_id_.size();
  }
  part& part_of(std::string_view id);
  static void add_to(part& p, std::uint32_t line, std::string_view json);
  static void add_start(part& p, std::uint32_t line, unix_ms started) {
    if (p.starts.empty() || p.starts.back().time != started || p.starts.back().line + p.starts.back().count != line) {
      p.starts.push_back({line, 0, started});
    }
    ++p.starts.back().count;
  }
  static std::string& lines_of(part& p, std::uint32_t line);
  static result_chunk write_chunk(std::string_view id, std::string_view reply, const std::vector<const part*>& parts);
  static bool write_in_order(std::string& out, const std::vector<told_run>& told, std::uint32_t first,
                             std::uint32_t last, std::size_t bytes);

  std::string_view own_id_;
  std::string_view reply_;
  part own_;
  std::vector<part> others_;
};

/// The approximate maximum length of a chunk. Only a single line can be longer. A chunk becomes one message at the
/// broker, which would refuse a message that is too large (RabbitMQ 4: 16 MiB) every time.
inline constexpr std::size_t kChunkBytes = std::size_t{1} << 20;

/// Joins chunks of the same message, up to kChunkBytes.
[[nodiscard]] std::vector<result_chunk> merge_chunks(std::vector<result_chunk> chunks);

}  // namespace leveret::core
