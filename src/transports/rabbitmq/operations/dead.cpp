// Lists and revises dead jobs. Listing gets all messages, and returns them at the end by closing the channel. One
// operation at a time does so (dead_lock.cpp).
//
// Each listing counts as a delivery. Leveret sets the delivery limit of a dead queue to a million. But an operator's
// policy with a lower limit wins, the broker does not tell the limit, and deletes messages that exceed it. So no
// message is returned twice: if a listing finds one that was returned before, it publishes the whole queue again, which
// keeps the order and resets the counts.
//
// A dead queue has two kinds of messages: Leveret's own (type "leveret.dead", one record per line), and original
// messages that the broker dead-lettered (delivery limit reached, or rejected by another program). Each line of those
// becomes a record here.
#include <algorithm>
#include <chrono>
#include <deque>
#include <iterator>
#include <string_view>
#include <utility>

#include "codec/codec.hpp"
#include "message/claim.hpp"
#include "message/queue_names.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::size_t kPipelinedGets = 32;
// The broker's client for a quorum queue holds back acknowledgements while 32 of them are not applied, and loses them
// when the channel ends.
constexpr std::size_t kRevisedAtOnce = 16;
constexpr std::chrono::milliseconds kLookAgain{5};
constexpr int kLooks = 200;

struct listing {
  std::string queue;
  std::size_t skip = 0;
  std::size_t limit = 0;
  std::size_t seen = 0;   // records
  std::size_t asked = 0;  // gets without an answer
  std::size_t held = 0;   // messages
  bool empty = false;
  bool worn = false;           // a message was returned before
  std::vector<incoming> kept;  // all messages that the listing has
  replace_dead replace;
  browse_page page;
  line_codec codec;
  std::function<void(browse_page, maybe_failure)> then;
};
using listing_ptr = std::shared_ptr<listing>;

std::string_view text_field(std::string_view record, std::string_view name) {
  // Leveret writes the records compactly, with the short fields first, so a full parse of each line is not necessary.
  const std::string key = "\"" + std::string(name) + "\":\"";
  const std::size_t at = record.find(key);
  if (at == std::string_view::npos) return {};
  const std::size_t begin = at + key.size();
  const std::size_t end = record.find('"', begin);
  return end == std::string_view::npos ? std::string_view() : record.substr(begin, end - begin);
}

void add(listing& l, std::string id, std::string queue, std::string record) {
  const std::size_t position = l.seen++;
  if (position < l.skip) return;
  if (l.page.entries.size() == l.limit) {
    l.page.more = true;
    return;
  }
  l.page.entries.push_back({std::to_string(position + 1), std::move(id), std::move(queue), std::move(record)});
}

bool wanted(const listing& l) { return l.seen >= l.skip && l.page.entries.size() < l.limit; }

void add_original(listing& l, const incoming& message) {
  const std::string_view data = message.data.view();
  const std::vector<std::uint32_t> offsets = split_lines(data);
  const std::string& queue = message.props.death_queue.empty() ? l.queue : message.props.death_queue;
  std::string reason = message.props.death_reason == "delivery_limit" || message.props.death_reason.empty()
                           ? kReasonDelivery
                           : message.props.death_reason;
  std::string error = "the broker dead-lettered it";
  std::string claim;
  std::string ended;
  std::string max_crashes;
  const std::string& reply = message.props.reply_to;
  if (!message.props.death_reason.empty()) error += " (" + message.props.death_reason + ")";
  for (const header& h : message.props.headers) {
    if (h.name == kHeaderReason) reason = h.value;
    if (h.name == kHeaderError) error = h.value;
    if (h.name == kHeaderClaim) claim = h.value;
    if (h.name == kHeaderEnded) ended = h.value;
    if (h.name == kHeaderMaxCrashes) max_crashes = h.value;
  }
  for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
    if (!wanted(l)) {
      add(l, {}, {}, {});
      continue;
    }
    const std::string_view line = data.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    decoded_job job;
    refused_line why;
    const bool good = l.codec.decode(line, job, why);
    const std::string_view task = good ? job.task : std::string_view(why.task);
    std::string id(good ? job.id : std::string_view(why.id));
    if (id.empty() || (good && job.foreign)) id = message.props.message_id + "/" + std::to_string(i + 1);
    std::string record = dead_record(id, task, queue, reason, error, nullptr, line);
    if (!claim.empty()) add_claim_to_record(record, claim);
    add_reply_to_record(record, reply);
    add_ended_to_record(record, ended);
    add_max_crashes_to_record(record, max_crashes);
    if (message.props.death_time != 0) add_time_to_record(record, message.props.death_time);
    add(l, std::move(id), queue, std::move(record));
  }
}

void add_message(listing& l, const incoming& message) {
  if (message.props.type != kDeadType) {
    add_original(l, message);
    return;
  }
  std::string_view rest = message.data.view();
  while (!rest.empty()) {
    const std::size_t end = std::min(rest.find('\n'), rest.size());
    const std::string_view record = rest.substr(0, end);
    rest.remove_prefix(std::min(end + 1, rest.size()));
    if (record.empty()) continue;
    const std::string_view queue = text_field(record, "queue");
    add(l, std::string(text_field(record, "id")), queue.empty() ? l.queue : std::string(queue), std::string(record));
  }
}

// Without a dead queue there are no dead jobs, if the queue itself exists.
void cannot_read(operation& op, const listing_ptr& l, const call_result& why) {
  if (why.code != AMQP_NOT_FOUND) {
    op.refuse(errc::refused, why);
    return;
  }
  op.fresh_channel();
  declaration d = declaration::passive(l->queue);
  op.call(AMQP_QUEUE_DECLARE_METHOD, d.method(), [&op, l](const call_result& r) {
    if (!r.done()) {
      op.refuse(r.code == AMQP_NOT_FOUND ? errc::not_found : errc::refused, r);
      return;
    }
    op.finish();
    l->then(std::move(l->page), {});
  });
}

// The broker returns the messages of a closed channel a little after its answer. Until then it counts the channel as a
// consumer.
void finish_when_back(operation& op, const std::string& queue, std::size_t held, int looks,
                      const std::function<void()>& then) {
  op.count(dead_queue(queue), [&op, queue, held, looks, then](const call_result& r, const queue_counts& found) {
    const bool back = !r.done() || (found.messages >= held && found.consumers == 0);
    if (back || looks == kLooks) {  // a program that takes no lock may have some
      op.finish();
      then();
      return;
    }
    op.later(kLookAgain, [=](operation& same) { finish_when_back(same, queue, held, looks + 1, then); });
  });
}

// Returns `held` messages to their places, and ends the operation. The next one that gets the lock finds all of them.
void give_back(operation& op, const std::string& queue, std::size_t held, const std::function<void()>& then) {
  if (held == 0) {
    op.finish();
    then();
    return;
  }
  op.fresh_channel();
  finish_when_back(op, queue, held, 0, then);
}

bool is_worn(const incoming& message) { return message.props.delivery_count > 0; }

void renew(operation& op, const listing_ptr& l);

void get_more(operation& op, const listing_ptr& l) {
  op.progressed();
  while (l->asked < kPipelinedGets && !l->empty && !l->page.more) {
    amqp_basic_get_t method{};
    const std::string name = dead_queue(l->queue);
    method.queue = as_bytes(name);
    ++l->asked;
    op.call(AMQP_BASIC_GET_METHOD, &method, [&op, l](const call_result& r) {
      --l->asked;
      if (!r.done()) {
        cannot_read(op, l, r);
        return;
      }
      if (r.message != nullptr) {
        ++l->held;
        add_message(*l, *r.message);
        l->worn = l->worn || is_worn(*r.message);
        l->kept.push_back(*r.message);
      } else {
        l->empty = true;
      }
      get_more(op, l);
    });
    if (op.ended()) return;
  }
  if (l->asked == 0 && l->worn) {
    renew(op, l);
  } else if (l->asked == 0) {
    give_back(op, l->queue, l->held, [l] { l->then(std::move(l->page), {}); });
  }
}

// ---- revising ----

struct revision {
  std::string queue;
  dead_decision decide;
  replace_dead replace;
  std::uint64_t left = 0;      // dead jobs that were removed
  std::uint64_t messages = 0;  // still to check; messages that arrive meanwhile are not included
  std::deque<incoming> held;   // to check before those
  std::size_t unchanged = 0;   // messages to return at the end
  bool renewing = false;       // also publishes again what stays
  // Collects the replacements of several messages, so that they wait for confirmations only once.
  std::size_t asked = 0;  // gets without an answer
  std::size_t bytes = 0;
  std::uint64_t leaving = 0;
  std::vector<message> instead;
  std::vector<dead_job> stay;
  std::vector<std::uint64_t> tags;
  line_codec codec;
  std::function<void(std::uint64_t, maybe_failure)> then;
};
using revision_ptr = std::shared_ptr<revision>;

constexpr std::size_t kRevisedBytes = 1u << 20;

void finish_revision(operation& op, const revision_ptr& r) {
  give_back(op, r->queue, r->unchanged, [r] { r->then(r->left, {}); });
}

void revise_message(const revision_ptr& r, const incoming& got) {
  listing all;
  all.queue = r->queue;
  all.limit = SIZE_MAX;
  add_message(all, got);
  std::vector<message> instead;
  std::vector<dead_job> stay;
  std::uint64_t leaving = 0;
  for (browse_entry& e : all.page.entries) {
    dead_fate fate = r->decide(e);
    if (fate.stays) {
      stay.push_back({e.queue, std::move(e.id), std::move(e.record)});
      continue;
    }
    ++leaving;
    if (fate.publish) instead.push_back(std::move(*fate.publish));
  }
  r->renewing = r->renewing || is_worn(got);  // and all messages behind it, to keep the order
  if (leaving == 0 && !r->renewing) {
    ++r->unchanged;
    return;
  }
  r->leaving += leaving;
  r->bytes += got.data.size();
  r->tags.push_back(got.tag);
  std::move(instead.begin(), instead.end(), std::back_inserter(r->instead));
  std::move(stay.begin(), stay.end(), std::back_inserter(r->stay));
}

void revise_more(operation& op, const revision_ptr& r);

// Publishes the collected replacements, and continues.
void replace_gathered(operation& op, const revision_ptr& r) {
  if (r->tags.empty()) {
    finish_revision(op, r);
    return;
  }
  r->bytes = 0;
  r->replace(std::exchange(r->instead, {}), std::exchange(r->stay, {}),
             [r, held = op.shared_from_this()](maybe_failure why) {
               if (held->ended()) return;
               if (why) {
                 held->fail(std::move(*why));
                 return;
               }
               for (const std::uint64_t tag : std::exchange(r->tags, {})) held->ack(tag);
               r->left += std::exchange(r->leaving, 0);
               revise_more(*held, r);
             });
}

void revise_more(operation& op, const revision_ptr& r) {
  op.progressed();
  for (; !r->held.empty() && r->tags.size() < kRevisedAtOnce && r->bytes < kRevisedBytes; r->held.pop_front()) {
    revise_message(r, r->held.front());
  }
  if (!r->held.empty()) {
    replace_gathered(op, r);
    return;
  }
  while (r->asked + r->tags.size() < kRevisedAtOnce && r->messages > 0 && r->bytes < kRevisedBytes) {
    --r->messages;
    ++r->asked;
    const std::string name = dead_queue(r->queue);
    amqp_basic_get_t method{};
    method.queue = as_bytes(name);
    op.call(AMQP_BASIC_GET_METHOD, &method, [&op, r](const call_result& answer) {
      --r->asked;
      if (!answer.done()) {
        op.refuse(errc::refused, answer);
        return;
      }
      if (answer.message == nullptr) {
        r->messages = 0;
      } else {
        revise_message(r, *answer.message);
      }
      if (r->bytes < kRevisedBytes && r->tags.size() < kRevisedAtOnce && r->messages > 0) {
        revise_more(op, r);
      } else if (r->asked == 0) {
        replace_gathered(op, r);
      }
    });
    if (op.ended()) return;
  }
  if (r->asked == 0) replace_gathered(op, r);
}

// Publishes a listed queue again, starting with the messages that the listing has, and answers.
void renew(operation& op, const listing_ptr& l) {
  const auto r = std::make_shared<revision>();
  r->queue = l->queue;
  r->decide = [](const browse_entry&) { return dead_fate{}; };
  r->replace = l->replace;
  r->renewing = true;
  std::move(l->kept.begin(), l->kept.end(), std::back_inserter(r->held));
  r->then = [l](std::uint64_t, const maybe_failure&) { l->then(std::move(l->page), {}); };
  op.count(dead_queue(l->queue), [&op, r](const call_result& answer, const queue_counts& found) {
    if (!answer.done()) {
      op.refuse(errc::refused, answer);
      return;
    }
    r->messages = found.messages;
    revise_more(op, r);
  });
}

}  // namespace

void revise_dead_queue(operations& ops, const std::string& queue, dead_decision decide, replace_dead replace,
                       std::function<void(std::uint64_t, maybe_failure)> then) {
  const auto r = std::make_shared<revision>();
  r->queue = queue;
  r->decide = std::move(decide);
  r->replace = std::move(replace);
  r->then = std::move(then);
  ops.run(
      "change the dead jobs of \"" + queue + "\"",
      [r](operation& op) {
        op.needs("read");
        op.count_dead_alone(dead_queue(r->queue), [&op, r](const call_result& answer, const queue_counts& found) {
          if (answer.done()) {
            // After a lost connection, everything that was collected comes again.
            r->asked = r->bytes = r->unchanged = 0;
            r->leaving = 0;
            r->instead.clear();
            r->stay.clear();
            r->tags.clear();
            r->held.clear();
            r->renewing = false;
            r->messages = found.messages;
            revise_more(op, r);
            return;
          }
          if (answer.code != AMQP_NOT_FOUND) {
            op.refuse(errc::refused, answer);
            return;
          }
          // Without a dead queue there are no dead jobs, if the queue itself exists.
          op.fresh_channel();
          declaration base = declaration::passive(r->queue);
          op.call(AMQP_QUEUE_DECLARE_METHOD, base.method(), [&op, r](const call_result& there) {
            if (there.done()) {
              finish_revision(op, r);
            } else {
              op.refuse(there.code == AMQP_NOT_FOUND ? errc::not_found : errc::refused, there);
            }
          });
        });
      },
      [r](failure why) { r->then(r->left, std::move(why)); });
}

void browse_dead_queue(operations& ops, const std::string& queue, const std::string& cursor, std::size_t limit,
                       replace_dead replace, std::function<void(browse_page, maybe_failure)> then) {
  const auto l = std::make_shared<listing>();
  l->queue = queue;
  l->limit = std::max<std::size_t>(limit, 1);
  l->replace = std::move(replace);
  l->then = std::move(then);
  for (const char c : cursor) {
    if (c < '0' || c > '9' || cursor.size() > 18) {
      std::string text = "cannot list dead jobs of \"";
      text.append(queue).append("\": \"").append(cursor).append("\" is not a cursor of an earlier page");
      l->then({}, failure{errc::invalid_argument, std::move(text)});
      return;
    }
    l->skip = l->skip * 10 + static_cast<std::size_t>(c - '0');
  }
  ops.run(
      "list dead jobs of \"" + queue + "\"",
      [l](operation& op) {
        op.needs("read");
        l->seen = 0;
        l->asked = l->held = 0;
        l->empty = false;
        l->worn = false;
        l->kept.clear();
        l->page = {};
        op.count_dead_alone(dead_queue(l->queue), [&op, l](const call_result& r, const queue_counts&) {
          r.done() ? get_more(op, l) : cannot_read(op, l, r);
        });
      },
      [l](failure why) { l->then({}, std::move(why)); });
}

}  // namespace leveret::core::rabbitmq
