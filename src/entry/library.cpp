/// The C ABI of the library (leveret/library.h): sending jobs and running a worker, for C++ programs and plugins. No
/// exception leaves these functions. The caller gets a number of leveret::errc, and can ask for the text.
#include <leveret/library.h>

#include <leveret/version.hpp>
#include <memory>
#include <new>
#include <string>
#include <utility>
#include <vector>

#include "base/system.hpp"
#include "codec/codec.hpp"
#include "entry/library_state.hpp"
#include "entry/worker_command.hpp"
#include "handlers/abi_text.hpp"
#include "handlers/call_frame.hpp"
#include "handlers/plugin.hpp"
#include "jobs/job_id.hpp"
#include "message/ids.hpp"
#include "sending/client.hpp"
#include "sending/once_publisher.hpp"
#include "sending/ordered_publisher.hpp"
#include "transports/default_url.hpp"

struct leveret_stop {
  leveret::core::stop_requests requests;
  std::atomic<bool> is_requested{false};
};

namespace leveret::core {

namespace {

int open(leveret_string url, leveret_producer** out) {
  return guarded([&] {
    const std::string said(view(url));
    *out = new leveret_producer(said.empty() ? broker_in_use::url() : said);
  });
}

void close(leveret_producer* producer) {
  if (producer == nullptr) return;
  (void)guarded([&] { producer->close(); });
  delete producer;
}

int send(leveret_producer* producer, const leveret_send_options* options, leveret_string args, leveret_string kwargs,
         leveret_string* job_id) {
  static thread_local std::string id;
  return guarded([&] {
    static thread_local line_codec codec;
    const send_settings how(*options);
    std::string line;
    how.append_line(line, view(args), view(kwargs), codec);
    const sent_job sent = producer->client().send(how.place({}, line, codec), {}, line);
    id = core::job_id::stored(sent.existing.empty() ? make_job_id(sent.message.id, sent.line) : sent.existing).shown();
    *job_id = string_of(id);
  });
}

int begin_batch(leveret_producer* producer, const leveret_send_options* options, leveret_batch** out) {
  return guarded([&] {
    auto made = std::make_unique<leveret_batch>(leveret_batch{send_settings(*options, true)});
    made->how.check_many();
    if (options->want_results == LEVERET_WANT_HERE) made->asking = producer->asking();
    client& to = made->asking ? *made->asking : producer->client();
    if (made->how.claims() || made->how.strict()) {
      made->once = std::make_unique<once_batch>(to);
    } else if (made->how.ordered()) {
      made->ordered = to.start_ordered_batch(made->how.to());
    } else {
      made->packed = to.start_batch(made->how.to());
    }
    *out = made.release();
  });
}

int add_keyed(leveret_batch* batch, leveret_string key, leveret_string args, leveret_string kwargs) {
  return guarded([&] {
    if (key.data != nullptr) batch->how.check_takes_key();
    batch->line.clear();
    batch->how.append_line(batch->line, view(args), view(kwargs), batch->codec);
    if (batch->once) {
      batch->once->add(batch->how.place(key, batch->line, batch->codec), batch->line);
    } else if (batch->ordered) {
      batch->ordered->add(shard_of(batch->how.ordering_key(key)), batch->line);
    } else {
      batch->packed->add(batch->line);
    }
  });
}

int add(leveret_batch* batch, leveret_string args, leveret_string kwargs) { return add_keyed(batch, {}, args, kwargs); }

/// Notes the accepted jobs of a batch whose jobs do not wait for each other. No message may be on its way.
void note_accepted(leveret_batch& batch) {
  if (batch.once) {
    once_batch::result all = batch.once->accepted();
    batch.messages = std::move(all.messages);
    batch.behind = all.accepted_behind;
  } else if (batch.ordered) {
    ordered_batch::result all = batch.ordered->accepted();
    batch.messages = std::move(all.messages);
    batch.places = std::move(all.jobs);
    batch.behind = all.accepted_behind;
  }
}

int finish(leveret_batch* batch) {
  return guarded([&] {
    const auto finished = [batch](auto& publisher) {
      try {
        publisher.finish();
      } catch (...) {
        note_accepted(*batch);
        throw;
      }
      note_accepted(*batch);
    };
    if (batch->once) return finished(*batch->once);
    if (batch->ordered) return finished(*batch->ordered);
    batch->packed->finish();
  });
}

int accepted(leveret_batch* batch, std::size_t index, leveret_string* message_id, std::uint32_t* jobs) {
  const std::vector<published>& all = batch->accepted();
  if (index >= all.size()) return 0;
  *message_id = string_of(all[index].id);
  *jobs = all[index].jobs;
  return 1;
}

int place(leveret_batch* batch, std::size_t index, std::size_t* message, std::uint32_t* line) {
  if (index >= batch->places.size()) return 0;
  *message = batch->places[index].message;
  *line = batch->places[index].line;
  return 1;
}

int new_stop(leveret_stop** out) {
  return guarded([out] { *out = new leveret_stop; });
}

int run_embedded_worker(const leveret_plugin_info* tasks, int count, const char* const* options, leveret_stop* stop) {
  // The name is also that of the application, whose former queues the worker reads.
  const std::vector<std::string> own = os::own_arguments();
  std::vector<const char*> words{own.empty() ? "worker" : own.front().c_str()};
  words.insert(words.end(), options, options + count);
  return run_worker_main(tasks, count + 1, words.data(), &stop->requests);
}

leveret_call* new_value() { return new (std::nothrow) leveret_call; }

leveret_library make_library() noexcept {
  leveret_library made{};
  made.abi_version = LEVERET_ABI_VERSION;
  made.size = sizeof(leveret_library);
  made.version = LEVERET_VERSION;
  made.host = [] { return &host_functions(); };
  made.last_error = [] { return string_of(last_error_text()); };
  made.new_value = &new_value;
  made.clear_value = [](leveret_call* value) { value->reset(); };
  made.value_text = [](leveret_call* value) { return string_of(value->result.text()); };
  made.delete_value = [](leveret_call* value) { delete value; };
  made.run_worker = [](const leveret_plugin_info* tasks, int argc, char** argv) {
    return run_worker_main(tasks, argc, argv, nullptr);
  };
  made.new_stop = &new_stop;
  made.request_stop = [](leveret_stop* stop) {
    if (!stop->is_requested.exchange(true)) stop->requests.add();
  };
  made.delete_stop = [](leveret_stop* stop) { delete stop; };
  made.run_embedded_worker = &run_embedded_worker;
  made.open = &open;
  made.close = &close;
  made.send = &send;
  made.begin_batch = &begin_batch;
  made.add = &add;
  made.finish = &finish;
  made.accepted = &accepted;
  made.end_batch = [](leveret_batch* batch) { delete batch; };
  made.add_keyed = &add_keyed;
  made.place = &place;
  made.accepted_behind = [](leveret_batch* batch) { return batch->behind; };
  set_job_functions(made);
  return made;
}

}  // namespace

}  // namespace leveret::core

const leveret_library* leveret_get_library(uint32_t abi_version) {
  static const leveret_library library = leveret::core::make_library();
  return abi_version == LEVERET_ABI_VERSION ? &library : nullptr;
}
