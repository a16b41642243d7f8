// The part of store.hpp for idempotency keys.
#include <chrono>

#include "message/claim.hpp"
#include "transports/replayed.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

std::optional<std::string> store::find_other_holder(const message& m, unix_ms now, const std::string& claim_prefix) {
  const std::optional<core::claim> c = claim_of(m);
  if (!c || c->expires <= now) return std::nullopt;
  {
    rows r = holder_.query(c->key, now);
    if (r.next()) {
      std::string job(r.text(0));
      if (job == c->job && !has_chosen_id(m)) return std::nullopt;
      return job;
    }
  }
  add_claim(c->key, claim_prefix + c->job, c->expires, now);
  return std::nullopt;
}

void store::add_claim(const std::string& key, const std::string& value, unix_ms expires, unix_ms now) {
  add_claim_.run(next_seq(), key, value, expires);
  trim_claims_.run(now);  // removes two for each new one, so that none stays long and no transaction becomes long
}

void store::release_key(const claimed_key& k) {
  if (k.cancelled && holder_.query(released_note(k.key), std::int64_t{0}).next()) return;
  drop_claim_of_job_.run(k.key, k.job);
}

void store::release_id(const cancellation& job, unix_ms now) {
  const std::string key = key_of_id(job.message_id);
  if (drop_claim_.run(key, job.id) == 0) return;
  statement(db_, "DELETE FROM cancelled WHERE id = ?1").run(job.id);  // it may have ended an earlier job by force
  add_claim_.run(next_seq(), released_note(key), job.id, now + std::chrono::milliseconds(kNotedFor).count());
}

void store::drop_unrun(message_key msg, std::vector<permits>& freed) {
  message m;
  if (rows r = headers_.query(msg); r.next()) m.headers = decode_headers(r.blob(0));
  drop_body_.run(msg);
  if (std::optional<permits> held = permits_of(m)) freed.push_back(std::move(*held));
  const std::optional<core::claim> c = claim_of(m);
  if (c && c->until != held_until::window) drop_claim_of_job_.run(c->key, c->job);
}

std::string store::exchange(const exchanged_value& what, unix_ms now) {
  std::string found;
  {
    rows r = holder_.query(what.key, now);
    if (r.next()) found = r.text(0);
  }
  if (found != what.expected || found == what.value) return found;
  if (what.value.empty()) {
    drop_claim_.run(what.key, found);
  } else if (found.empty()) {
    add_claim(what.key, what.value, now + what.ttl.count(), now);
  } else {
    change_claim_.run(what.key, what.value);
  }
  return what.value;
}

}  // namespace leveret::core::sqlite
