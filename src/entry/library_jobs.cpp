// The part of the library's C ABI that waits for results.
#include <algorithm>
#include <chrono>
#include <leveret/error.hpp>
#include <memory>
#include <stdexcept>
#include <string>

#include "codec/codec.hpp"
#include "codec/scanner.hpp"
#include "entry/awaited_jobs.hpp"
#include "entry/library_state.hpp"
#include "handlers/abi_text.hpp"
#include "handlers/plugin.hpp"
#include "jobs/job_id.hpp"

struct leveret_jobs {
  leveret::core::awaited_jobs all;
  const pid_t process = leveret::core::own_pid();

  /// To ask the broker about the jobs. Throws closed in a child process, which does not have the threads of its parent.
  [[nodiscard]] const leveret::core::awaited_jobs& here() const {
    if (process == leveret::core::own_pid()) return all;
    throw leveret::closed("cannot ask for job \"" + all.id(0) +
                          "\": the process was forked after the job was sent; ask in the parent process, or find the "
                          "job again with producer.job<T>(id)");
  }
};

namespace leveret::core {
namespace {

/// The text that a call returns. It is valid until the next call on the same thread.
std::string& given_text() {
  static thread_local std::string text;
  return text;
}

/// Adds a job that this connection did not send, or did not send recently.
void add_stored(awaited_jobs& to, const std::shared_ptr<client>& asked, std::string_view id) {
  const job_id job = job_id::given(id);
  to.add(std::make_shared<message_ends>(asked, job.message, 0, false), 1, job.line);
}

int send_for_result(leveret_producer* producer, const leveret_send_options* options, leveret_string args,
                    leveret_string kwargs, leveret_jobs** out) {
  return guarded([&] {
    static thread_local line_codec codec;
    const send_settings how(*options);
    std::string line;
    how.append_line(line, view(args), view(kwargs), codec);
    envelope to = how.place({}, line, codec);
    to.want_results = true;
    const std::shared_ptr<client>& asking = producer->asking();
    const sent_job sent = asking->send(to, {}, line);
    awaited_jobs jobs(asking, how.task(), to.queue);
    if (!sent.existing.empty()) {
      add_stored(jobs, asking, sent.existing);
    } else {
      jobs.add(producer->messages().find(asking, sent.message), 1, sent.line);
    }
    *out = new leveret_jobs{std::move(jobs)};
  });
}

int jobs_of(leveret_batch* batch, leveret_jobs** out) {
  return guarded([&] {
    if (batch->asking == nullptr) {
      throw std::invalid_argument("cannot get the results of this batch: begin it with LEVERET_WANT_HERE");
    }
    awaited_jobs jobs(batch->asking, batch->how.task(), batch->how.to().queue);
    for (const published& message : batch->accepted()) {
      // With an idempotency key, the job may have been sent before.
      const bool pushed = batch->once == nullptr;
      jobs.add(std::make_shared<message_ends>(batch->asking, message.id, message.jobs, pushed), message.jobs);
    }
    jobs.set_places(batch->places);
    *out = new leveret_jobs{std::move(jobs)};
  });
}

int find_job(leveret_producer* producer, leveret_string id, leveret_jobs** out) {
  return guarded([&] {
    const std::shared_ptr<client>& asking = producer->asking();
    if (!asking->get_abilities().keeps_results) {
      throw unsupported("cannot look up job \"" + std::string(view(id)) + "\": " + asking->where() +
                        " sends results only to the program that sent the job; keep them in a store, also for the "
                        "workers: amqp://HOST?results=redis://HOST");
    }
    awaited_jobs jobs(asking, {}, {});
    add_stored(jobs, asking, view(id));
    *out = new leveret_jobs{std::move(jobs)};
  });
}

int progress_of_job(leveret_jobs* jobs, std::size_t index, double* fraction, leveret_string* text) {
  return guarded([&] {
    *fraction = -1;
    *text = {nullptr, 0};
    const std::string told = jobs->here().asked().progress(jobs->all.broker_id(index));
    if (told.empty()) return;
    given_text().clear();
    json::member_scanner members(told);
    while (members.next()) {
      if (members.key() == "text") (void)json::unescape(members.raw_value(), given_text());
      if (members.key() == "progress" && members.raw_value() != "null") {
        *fraction = std::stod(std::string(members.raw_value()));
      }
    }
    *text = {given_text().c_str(), given_text().size()};
  });
}

leveret_end to_abi(job_state how) noexcept {
  if (how == job_state::succeeded) return LEVERET_END_SUCCEEDED;
  if (how == job_state::dead) return LEVERET_END_DEAD;
  if (how == job_state::expired) return LEVERET_END_EXPIRED;
  return how == job_state::cancelled ? LEVERET_END_CANCELLED : LEVERET_NOT_ENDED;
}

int wait_for_job(leveret_jobs* jobs, std::size_t index, std::int64_t timeout_ms, leveret_ended* out) {
  return guarded([&] {
    using clock = message_ends::clock;
    constexpr std::int64_t kYear = 31'536'000'000;  // longer means forever, because clocks would overflow
    const bool forever = timeout_ms < 0 || timeout_ms > kYear;
    awaited_end end;
    do {
      end = jobs->here().wait(index, clock::now() + std::chrono::milliseconds(forever ? kYear : timeout_ms));
    } while (forever && !is_finished(end.how));
    *out = {to_abi(end.how), end.attempts, string_of(end.result), string_of(end.reason), string_of(end.error)};
  });
}

int read_value(leveret_string text, leveret_value* out) {
  return guarded([&] {
    static thread_local line_codec codec;
    static thread_local std::string line;
    static thread_local decoded_job read;
    // An object without a task is read without any checks, so it can contain any value.
    constexpr std::string_view kBefore = "{\"\":";
    line.assign(kBefore);
    (line += view(text)) += '}';
    const std::size_t size = line.size();
    line.append(body::kPadding, '\0');
    refused_line refused;
    if (!codec.decode({line.data(), size}, read, refused)) {
      throw std::invalid_argument("cannot read the value: " + refused.text);
    }
    const leveret_host& host = host_functions();
    leveret_iterator at;
    host.begin(read.whole, &at);
    (void)host.next(&at, nullptr, out);
  });
}

int tell_job(leveret_jobs* jobs, std::size_t index, leveret_string name, leveret_string value) {
  return guarded([&] {
    // As in python/leveret/_jobs/steps_format.py.
    constexpr std::size_t kMaxNameBytes = 255;
    const std::string_view called = view(name);
    const std::string wrong = "cannot tell job \"" + jobs->all.id(index) + "\": ";
    const auto is_control = [](char c) { return static_cast<unsigned char>(c) < 0x20; };
    if (called.empty() || called.size() > kMaxNameBytes || !json::is_utf8(called) ||
        std::any_of(called.begin(), called.end(), is_control)) {
      throw std::invalid_argument(wrong + "the name must have 1 to 255 bytes of UTF-8 and no control characters");
    }
    if (value.size > kMaxValueBytes) {
      throw std::invalid_argument(wrong + "the value has more than 64 MiB; store it, and tell where it is");
    }
    json_writer checked;
    if (!checked.raw(view(value))) throw std::invalid_argument(wrong + "the value is not JSON");
    jobs->here().asked().tell(jobs->all.broker_id(index), std::string(called), "{\"result\":" + checked.text() + '}');
  });
}

}  // namespace

void set_job_functions(leveret_library& library) noexcept {
  library.send_for_result = &send_for_result;
  library.jobs_of = &jobs_of;
  library.find_job = &find_job;
  library.delete_jobs = [](leveret_jobs* jobs) {
    if (jobs->process == own_pid()) delete jobs;  // otherwise the threads that this needs are the parent's
  };
  library.count_jobs = [](leveret_jobs* jobs) { return jobs->all.size(); };
  library.id_of_job = [](leveret_jobs* jobs, std::size_t index, leveret_string* id) {
    return guarded([&] { *id = string_of(given_text() = jobs->all.id(index)); });
  };
  library.state_of_job = [](leveret_jobs* jobs, std::size_t index, leveret_string* state) {
    return guarded([&] { *state = string_of(given_text() = state_name(jobs->here().state(index))); });
  };
  library.progress_of_job = &progress_of_job;
  library.cancel_job = [](leveret_jobs* jobs, std::size_t index, int terminate, int* at_once) {
    return guarded(
        [&] { *at_once = jobs->here().asked().cancel({jobs->all.broker_id(index)}, terminate != 0).front() ? 1 : 0; });
  };
  library.wait_for_job = &wait_for_job;
  library.why_missing = [](leveret_jobs* jobs) {
    if (guarded([&] { given_text() = jobs->all.why_missing(); }) != 0) given_text().clear();
    return string_of(given_text());
  };
  library.read_value = &read_value;
  library.tell_job = &tell_job;
}

}  // namespace leveret::core
