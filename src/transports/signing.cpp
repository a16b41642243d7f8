#include "transports/signing.hpp"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <iterator>
#include <stdexcept>
#include <utility>

#include "base/surroundings.hpp"
#include "base/typed_text.hpp"
#include "codec/codec.hpp"
#include "message/claim.hpp"
#include "message/queue_names.hpp"
#include "message/shards.hpp"
#include "net/hmac.hpp"
#include "transports/forwarding_transport.hpp"

namespace leveret::core {
namespace {

constexpr std::string_view kLabel = "leveret-message-1";
constexpr std::string_view kTakeUnsigned = "unsigned";  // in the list of keys
constexpr std::size_t kLeastSecret = 32;
constexpr std::size_t kMaxIdBytes = 64;
constexpr std::string_view kBetween = " \t\r\n,";

/// The headers that Leveret reads. A program that could change them could make a job end as crashed.
constexpr std::array<const char*, 3> kSignedHeaders = {kHeaderSuspect, kHeaderCrashes, kHeaderUnknownSince};
constexpr std::array<const char*, 5> kSignedIfThere = {kHeaderShards, kHeaderEnded, kHeaderMaxCrashes, kHeaderPermit,
                                                       kHeaderSteps};

[[noreturn]] void refuse(const std::string& why) {
  throw std::invalid_argument(std::string("cannot use ") + kSigningKeysVariable + ": " + why +
                              "; write ID:SECRET for each key, separated by spaces, the one that signs first, or "
                              "@FILE with a file that says so");
}

bool is_id(std::string_view text) {
  return !text.empty() && text.size() <= kMaxIdBytes && std::all_of(text.begin(), text.end(), [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '_' ||
           c == '-';
  });
}

void append_size(std::string& to, std::size_t size) {
  for (int shift = 56; shift >= 0; shift -= 8) to.push_back(static_cast<char>(size >> shift & 0xff));
}

void append_field(std::string& to, std::string_view field) {
  append_size(to, field.size());
  to.append(field);
}

void sign_parked(const signing_keys& keys, parked_message& p) {
  keys.sign(p.msg);
  if (!p.variants) return;
  const auto sign = [&](std::vector<header>& headers) {
    p.msg.headers.swap(headers);
    keys.sign(p.msg);
    p.msg.headers.swap(headers);
  };
  admission variants = *p.variants;
  for (limit_variant& each : variants.limits) sign(each.headers);
  sign(variants.admitted);
  p.variants = std::make_shared<const admission>(std::move(variants));
}

/// Stands in front of each part that stores messages.
class signed_transport final : public forwarding_transport,
                               parts::gate_store,
                               parts::message_index,
                               parts::transaction_sender {
 public:
  signed_transport(std::unique_ptr<transport> broker, std::shared_ptr<const signing_keys> keys)
      : forwarding_transport(std::move(broker)), keys_(std::move(keys)) {}

  parts::dead_jobs& dead() override { return dead_; }
  parts::gate_store* gates() override { return broker_->gates() != nullptr ? this : nullptr; }
  parts::message_index* index() override { return broker_->index() != nullptr ? this : nullptr; }
  parts::transaction_sender* transactions() override { return broker_->transactions() != nullptr ? this : nullptr; }

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how = broker_->behaviour();
    how.signs = true;
    return how;
  }
  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    for (message& m : messages) keys_->sign(m);
    broker_->publish(std::move(messages), deadline, std::move(then));
  }
  [[nodiscard]] publish_query query_to_publish(std::vector<message> messages) override {
    for (message& m : messages) keys_->sign(m);
    return broker_->transactions()->query_to_publish(std::move(messages));
  }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    for (settlement& s : settlements) {
      keys_->sign_all(s);
      if (!s.notices.empty()) s.sign_notice = [keys = keys_](message& m) { keys->sign(m); };
    }
    broker_->settle(std::move(settlements), std::move(then));
  }
  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    for (staged_message& each : changes.staged) keys_->sign(each.msg);
    for (parked_message& each : changes.parked) sign_parked(*keys_, each);
    broker_->gates()->change_gates(std::move(changes), std::move(then));
  }
  // Nothing from a message without a valid signature gets one: its rest keeps the old one, and workers refuse it.
  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    for (waiting_change& change : changes) {
      if (!change.rest && change.notices.empty()) continue;
      if (keys_->verify(change.seen).reason != nullptr) {
        change.notices.clear();
        continue;
      }
      if (change.rest) keys_->sign(*change.rest);
      for (message& m : change.notices) keys_->sign(m);
    }
    broker_->index()->end_waiting(std::move(changes), std::move(then));
  }
  void replace_waiting(job_replacement what, reply<bool> then) override {
    if (what.seen && keys_->verify(*what.seen).reason != nullptr) what.seen.reset();
    keys_->sign(what.successor);
    broker_->index()->replace_waiting(std::move(what), std::move(then));
  }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    events.on_delivery = [keys = keys_, next = std::move(events.on_delivery)](delivery d) {
      signing_keys::verdict found = keys->verify(d.msg);
      if (found.reason != nullptr) d.refused = refused_delivery{found.reason, std::move(found.text)};
      next(std::move(d));
    };
    return broker_->subscribe(queue, w, std::move(events));
  }

  // These store no messages.
  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    broker_->gates()->read_gates(std::move(query), std::move(then));
  }
  void read_entries(entry_query query, reply<entry_page> then) override {
    broker_->gates()->read_entries(std::move(query), std::move(then));
  }
  void browse(browse_query query, reply<message_page> then) override {
    broker_->index()->browse(std::move(query), std::move(then));
  }
  void find_message(message_search search, reply<found_messages> then) override {
    broker_->index()->find_message(std::move(search), std::move(then));
  }
  void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) override {
    broker_->index()->end_delay(queue, message_id, std::move(then));
  }

 private:
  [[nodiscard]] dead_decision signing(dead_decision decide) const {
    return [keys = keys_, decide = std::move(decide)](const browse_entry& e) {
      dead_fate fate = decide(e);
      if (fate.publish) keys->sign(*fate.publish);
      for (message& notice : fate.notices) keys->sign(notice);
      return fate;
    };
  }

  std::shared_ptr<const signing_keys> keys_;
  wrapped_dead_jobs dead_{broker_->dead(), [this](dead_decision decide) { return signing(std::move(decide)); }};
};

}  // namespace

signing_keys::signing_keys(std::string_view text) {
  while (true) {
    const std::size_t begin = text.find_first_not_of(kBetween);
    if (begin == std::string_view::npos) break;
    text.remove_prefix(begin);
    if (text.front() == '#') {  // a comment: no id has this sign
      text.remove_prefix(std::min(text.find_first_of("\r\n"), text.size()));
      continue;
    }
    const std::string_view one = text.substr(0, text.find_first_of(kBetween));
    text.remove_prefix(one.size());
    if (one == kTakeUnsigned) {
      take_unsigned_ = true;
      continue;
    }
    const std::string place = "key " + std::to_string(keys_.size() + 1);
    const std::size_t colon = one.find(':');
    // Without a colon, the whole text may be a secret, so the error does not repeat it.
    if (colon == std::string_view::npos) refuse(place + " has no id and colon");
    const std::string id(one.substr(0, colon));
    if (!is_id(id)) refuse(place + " has an id that is not 1 to 64 letters, digits, '.', '_' and '-'");
    const std::string_view secret = one.substr(colon + 1);
    if (secret.size() < kLeastSecret) {
      refuse("the secret of the key \"" + id + "\" has " + std::to_string(secret.size()) +
             " bytes, at least 32 are needed (openssl rand -hex 32 makes one)");
    }
    if (std::any_of(keys_.begin(), keys_.end(), [&](const key& k) { return k.id == id; })) {
      refuse("two keys are called \"" + id + "\"");
    }
    keys_.push_back({id, std::string(secret)});
  }
  if (keys_.empty()) refuse("it names no key");
}

std::string signing_keys::signature(const key& by, const message& m) {
  std::string head;
  append_field(head, kLabel);
  append_field(head, m.id);
  append_field(head, base_queue(m.queue));
  append_field(head, m.reply);
  for (const char* name : kSignedHeaders) {
    const std::string* value = m.find_header(name);
    append_field(head, value != nullptr ? std::string_view(*value) : std::string_view());
  }
  // Optional fields. Messages without them have the same signature as from older programs.
  if (const std::string* claim = m.find_header(kHeaderClaim)) append_field(head, *claim);
  for (const char* name : kSignedIfThere) {
    const std::string* value = m.find_header(name);
    if (value == nullptr) continue;
    append_field(head, name);
    append_field(head, *value);
  }
  const std::string_view data = m.data.view();
  append_size(head, data.size());
  const std::string_view parts[] = {head, data};
  const net::digest made = net::hmac_sha256(by.secret, parts, std::size(parts));
  constexpr const char* kDigits = "0123456789abcdef";
  std::string text = by.id + ":";
  for (const unsigned char byte : made) text += {kDigits[byte >> 4], kDigits[byte & 15]};
  return text;
}

void signing_keys::sign(message& m) const {
  remove_header(m.headers, kHeaderSignature);
  m.headers.push_back({kHeaderSignature, signature(keys_.front(), m)});
}

void signing_keys::sign_all(settlement& s) const {
  for (message& m : s.publish) sign(m);
  for (message& m : s.notices) sign(m);
  if (!s.gates || s.gates->parked.empty()) return;
  for (parked_message& each : s.changed_gates().parked) sign_parked(*this, each);
}

signing_keys::verdict signing_keys::verify(const message& m) const {
  const std::string* found = m.find_header(kHeaderSignature);
  if (found == nullptr && take_unsigned_) return {};
  if (found == nullptr) {
    return {kReasonUnsigned, std::string("the message has no signature, and this worker takes signed ones alone; "
                                         "programs that send to it need ") +
                                 kSigningKeysVariable};
  }
  const std::string_view id = std::string_view(*found).substr(0, found->find(':'));
  const auto by = std::find_if(keys_.begin(), keys_.end(), [&](const key& k) { return k.id == id; });
  if (by == keys_.end()) {
    return {kReasonBadSignature,
            is_id(id) ? "the message is signed by the key \"" + std::string(id) + "\", which this worker does not have"
                      : std::string("the message's signature names no key")};
  }
  const std::string wanted = signature(*by, m);
  // The ids are equal. The rest is compared in constant time.
  if (found->size() != wanted.size() || !net::same_text(*found, wanted)) {
    return {kReasonBadSignature,
            "the signature by the key \"" + by->id +
                "\" does not fit: another secret made it, or the message was altered or moved from another queue"};
  }
  return {};
}

std::shared_ptr<const signing_keys> signing_keys_of_environment() {
  const char* said = kept_variable(kSigningKeysVariable);
  if (said == nullptr || *said == '\0') return nullptr;
  const std::string_view value = trimmed(said);
  if (value.substr(0, 1) != "@") return std::make_shared<const signing_keys>(value);
  const std::string path = kept_path(value.substr(1));
  const std::optional<std::string> text = read_text_file(path);
  if (!text) refuse("the file " + path + " cannot be read");
  return std::make_shared<const signing_keys>(*text);
}

std::unique_ptr<transport> with_signatures(std::unique_ptr<transport> broker,
                                           std::shared_ptr<const signing_keys> keys) {
  return std::make_unique<signed_transport>(std::move(broker), std::move(keys));
}

}  // namespace leveret::core
