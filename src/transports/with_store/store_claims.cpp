#include "transports/with_store/store_claims.hpp"

#include <algorithm>
#include <string_view>
#include <utility>

#include "base/faults.hpp"
#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::milliseconds kFirstPause{10};
constexpr std::chrono::milliseconds kLongestPause{200};

constexpr std::chrono::minutes kSuccessStays{10};

std::string sent_value(const std::string& job) { return store_claims::kSent + job; }

/// The job in a key's value. Empty if the value was not written by Leveret.
std::string job_of(const std::string& value) {
  if (value.size() < 2 || (value.front() != kSending && value.front() != store_claims::kSent)) return {};
  std::string job = value.substr(1, value.find(' ') - 1);
  std::string_view message;
  std::uint32_t line = 0;
  return split_job_id(job, message, line) && line == 1 ? job : std::string();
}

/// The `id_since` of the job that has the key of a chosen id, if it has succeeded. Otherwise 0.
unix_ms succeeded_since(const claimed_key& key, const settlement& s) {
  for (const result_chunk& each : s.results) {
    if (key_of_id(each.id) != key.key) continue;
    result_chunk end = each;
    unix_ms since = take_mark(end);
    read_results(end.data, [&since](std::uint32_t, const job_result& job) {
      if (job.state != job_state::succeeded) since = 0;
    });
    return since;
  }
  return 0;
}

}  // namespace

struct store_claims::attempt {
  claim what;
  std::string own;  // the job to send
  loop::clock::time_point deadline;
  std::function<void(reserved)> then;
  std::string mine;               // the value that reserves the key for this sender
  std::string seen;               // another sender's value
  loop::clock::time_point since;  // when it was first seen
  loop::clock::time_point asked;  // when the store was last asked
  std::chrono::milliseconds pause = kFirstPause;
  loop::timer_id timer = 0;
  bool waits = false;
  std::optional<result_chunk> restart;  // until it is stored
};

store_claims::store_claims(backend& store, loop& l, const transport_limits& lim)
    : store_(*store.results()),
      in_one_step_(store.hand_overs()),
      where_(store.where()),
      loop_(l),
      lease_(lim.sending_lease),
      random_(lim.seed != 0 ? seeded_random(lim.seed) : system_random()) {}

std::string store_claims::new_value(const std::string& job) {
  return kSending + job + " " + make_message_id(loop_.wall(), random_);
}

void store_claims::reserve(const claim& c, loop::clock::time_point deadline, std::function<void(reserved)> then,
                           std::optional<result_chunk> restart) {
  auto a = std::make_shared<attempt>();
  a->restart = std::move(restart);
  a->what = c;
  a->deadline = deadline;
  a->then = std::move(then);
  a->own = c.job;
  a->mine = new_value(c.job);
  open_.insert(a);
  if (closed_) {
    refuse(a, errc::closed, "the transport is closed; open it again");
  } else {
    ask(a);
  }
}

void store_claims::ask(const attempt_ptr& a) {
  a->asked = loop_.now();
  const std::chrono::milliseconds ttl(std::max<unix_ms>(1, a->what.expires - loop_.wall()));
  const exchanged_value key{a->what.key, {}, a->mine, ttl};
  if (!a->restart || in_one_step_ == nullptr) {
    return store_.exchange(key,
                           [this, a](const std::string& value, const maybe_failure& why) { found(a, value, why); });
  }
  handed_jobs both{{key}, {settlement{}}};
  both.settlements.front().results.push_back(*a->restart);
  in_one_step_->hand_over(std::move(both), [this, a](const std::vector<std::string>& others, const maybe_failure& why) {
    if (why && why->code != errc::broker_unavailable && open_.count(a) != 0) {  // such as for the role `sender`
      in_one_step_ = nullptr;
      return ask(a);
    }
    if (others.empty()) a->restart.reset();
    found(a, others.empty() ? std::string(a->mine) : others.front(), why);
  });
}

void store_claims::take_over(const attempt_ptr& a, const std::string& value, const std::string& job) {
  a->asked = loop_.now();
  a->what.job = job;
  a->mine = new_value(job);
  store_.exchange({a->what.key, value, a->mine, {}},
                  [this, a](const std::string& now, const maybe_failure& why) { found(a, now, why); });
}

void store_claims::found(const attempt_ptr& a, const std::string& value, const maybe_failure& why) {
  if (open_.count(a) == 0) return;  // closed in the meantime
  if (why) {
    refuse(a, why->code, why->text);
    return;
  }
  if (value.empty()) {  // released just before this sender could take it over
    a->what.job = a->own;
    a->mine = new_value(a->own);
    ask(a);
    return;
  }
  if (value == a->mine) {
    // This process may have been stopped for so long that another sender has taken the key over, so it asks again.
    if (loop_.now() - a->asked >= lease_) {
      take_over(a, value, a->what.job);
      return;
    }
    reserved r;
    r.publish = true;
    r.value = value;
    faults::hit(faults::point::after_reserve);
    if (!a->restart) return end(a, std::move(r));
    return store_.keep_results({*a->restart}, [this, a, r](const maybe_failure&) {
      if (open_.count(a) != 0) end(a, r);
    });
  }
  const std::string job = job_of(value);
  if (job.empty()) {
    refuse(a, errc::storage,
           "the store " + where_ + " has something else under that key: \"" + value +
               "\"; remove it, or name another store");
  } else if (value.front() == kSent) {
    reserved r;
    r.outcome.status = publish_status::accepted;
    a->what.job = job;
    end(a, std::move(r));
  } else {
    wait(a, value, job);
  }
}

void store_claims::wait(const attempt_ptr& a, const std::string& value, const std::string& job) {
  const loop::clock::time_point now = loop_.now();
  if (value != a->seen) {
    a->seen = value;
    a->since = now;
    // A sender that has no time for a whole lease and its send would fail each time. So it trusts the other one's
    // clock.
    const unix_ms marked = time_of(std::string_view(value).substr(value.find(' ') + 1));
    if (marked != 0 && a->deadline - now < 2 * lease_) {
      a->since -= std::chrono::milliseconds(std::max<unix_ms>(loop_.wall() - marked, 0));
    }
  }
  if (now - a->since >= lease_) {
    take_over(a, value, job);
    return;
  }
  if (now >= a->deadline) {
    refuse(a, errc::broker_unavailable,
           "another sender has taken the key for job " + job + ", and has not finished sending it; send again");
    return;
  }
  a->waits = true;
  a->timer = loop_.after(a->pause, [this, a] {
    a->waits = false;
    if (open_.count(a) != 0) ask(a);
  });
  a->pause = std::min(a->pause * 2, kLongestPause);
}

void store_claims::end(const attempt_ptr& a, reserved r) {
  open_.erase(a);
  r.what = std::move(a->what);
  std::exchange(a->then, nullptr)(std::move(r));
}

void store_claims::refuse(const attempt_ptr& a, errc code, const std::string& why) {
  reserved r;
  r.outcome = {publish_status::refused, {code, "cannot take the key " + a->what.key + ": " + why}, {}};
  end(a, std::move(r));
}

void store_claims::settle(const reserved& r, const publish_outcome& published, std::function<void()> then) {
  if (published.status == publish_status::unknown) {
    // The message may have been stored. The next sender with this key publishes it again under the same id.
    then();
    return;
  }
  const bool accepted = published.status == publish_status::accepted;
  if (accepted) faults::hit(faults::point::before_mark);
  // A job that has started or ended since then has released its key, and this must not change that.
  store_.exchange({r.what.key, r.value, accepted ? sent_value(r.what.job) : std::string(), {}},
                  [then = std::move(then)](const std::string&, const maybe_failure&) { then(); });
}

void store_claims::overwrite(const exchanged_value& what, const std::function<void(maybe_failure)>& then) {
  store_.exchange(what, [this, what, then](const std::string& value, maybe_failure why) {
    why || value == what.value ? then(std::move(why)) : overwrite({what.key, value, what.value, what.ttl}, then);
  });
}

void store_claims::release_keys(const std::vector<settlement>& settlements, std::function<void(maybe_failure)> then) {
  std::vector<std::pair<claimed_key, unix_ms>> keys;
  for (const settlement& s : settlements) {
    for (const claimed_key& key : s.released) keys.emplace_back(key, succeeded_since(key, s));
  }
  if (keys.empty()) {
    then(std::nullopt);
    return;
  }
  struct all {
    std::size_t open = 0;
    maybe_failure first;
    std::function<void(maybe_failure)> then;
  };
  const auto answers = std::make_shared<all>(all{keys.size(), {}, std::move(then)});
  for (const auto& each : keys) {
    const claimed_key& key = each.first;
    const auto done = [answers](maybe_failure why) {
      if (why && !answers->first) answers->first = std::move(why);
      if (--answers->open == 0) answers->then(std::move(answers->first));
    };
    const auto release = [this, key, done](maybe_failure why) {
      why ? done(std::move(why)) : release_one(key, sent_value(key.job), done);
    };
    if (key.cancelled) {
      store_.exchange({released_note(key.key), {}, {}, {}},
                      [release, done](const std::string& marker, maybe_failure why) {
                        marker.empty() ? release(std::move(why)) : done(std::move(why));
                      });
    } else if (each.second != 0) {
      overwrite({success_key(key.key), {}, std::to_string(each.second), kSuccessStays}, release);
    } else {
      release({});
    }
  }
}

void store_claims::release_id(const cancellation& job, const std::function<void(maybe_failure)>& then) {
  const claimed_key key{key_of_id(job.message_id), job.id};
  const auto marker = [this, key, then](maybe_failure why) {
    if (why) return then(std::move(why));
    store_.exchange({released_note(key.key), {}, key.job, kNotedFor},
                    [then](const std::string&, maybe_failure failed) { then(std::move(failed)); });
  };
  store_.exchange({key.key, {}, {}, {}}, [this, key, then, marker](const std::string& value, maybe_failure why) {
    if (why || value.empty()) return then(std::move(why));
    release_one(key, value, marker);
  });
}

void store_claims::release_one(const claimed_key& key, const std::string& expected,
                               const std::function<void(maybe_failure)>& then) {
  store_.exchange({key.key, expected, {}, {}}, [this, key, then](const std::string& value, maybe_failure why) {
    // The sender may not have marked the message as sent yet.
    if (!why && !value.empty() && job_of(value) == key.job) {
      release_one(key, value, then);
    } else {
      then(std::move(why));
    }
  });
}

void store_claims::close() {
  closed_ = true;
  while (!open_.empty()) {
    const attempt_ptr a = *open_.begin();
    if (a->waits) loop_.cancel(a->timer);
    refuse(a, errc::closed, "the transport was closed first");
  }
}

}  // namespace leveret::core
