#include "transports/rabbitmq/streams/facts.hpp"

#include <algorithm>
#include <iterator>

#include "base/text.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kStepHeader = "x-leveret-step";
constexpr const char* kPartHeader = "x-leveret-part";
constexpr const char* kPartsHeader = "x-leveret-parts";
constexpr const char* kUntilHeader = "x-leveret-until";  // of a snapshot: it contains all facts up to this revision
constexpr std::size_t kPartBytes = 512u << 10;
constexpr std::size_t kMessageBytes = 250;  // what a message takes in the stream, without its body
// A snapshot follows after twice its size in changes, within these limits. So the 40 MB of the stream have room for the
// last snapshot, the changes since, and the next snapshot.
constexpr std::size_t kSoonestSnapshot = 200'000;
constexpr std::size_t kLatestSnapshot = 4'000'000;
constexpr std::size_t kMaxBytes = 16'000'000;
constexpr std::size_t kMaxSeen = 10'000;
constexpr std::chrono::seconds kSnapshotStalls{10};
constexpr std::chrono::minutes kOthersFirst{2};
constexpr std::chrono::seconds kPatience{10};  // for what this transport has written itself

// Writes a fact: the size of the name and a space, the size of the value (or "-" for a removed fact) and a space, the
// name, the value.
void put(std::string& out, const fact& f) {
  out += std::to_string(f.name.size()) + " " + (f.value ? std::to_string(f.value->size()) : "-") + " " + f.name;
  if (f.value) out += *f.value;
}

std::optional<std::string_view> take_until_space(std::string_view& text) {
  if (text.find(' ') == std::string_view::npos) return std::nullopt;
  return take_until(text, ' ');
}

std::optional<std::string> take_bytes(std::string_view& text, std::string_view size) {
  const auto count = parse_number<std::size_t>(size);
  if (!count || *count > text.size()) return std::nullopt;
  std::string out(text.substr(0, *count));
  text.remove_prefix(*count);
  return out;
}

// Any program may have written the text. Everything up to the first error is used.
std::vector<fact> take_facts(std::string_view text) {
  std::vector<fact> out;
  while (!text.empty()) {
    const auto name_size = take_until_space(text);
    const auto value_size = take_until_space(text);
    if (!name_size || !value_size) break;
    fact f;
    auto name = take_bytes(text, *name_size);
    if (!name || name->empty()) break;
    f.name = std::move(*name);
    if (*value_size != "-") {
      f.value = take_bytes(text, *value_size);
      if (!f.value) break;
    }
    out.push_back(std::move(f));
  }
  return out;
}

}  // namespace

void stream_facts::follow() {
  if (reader_) return;
  followed_stream s;
  s.name = kFactsStream;
  s.has_enough = [this] { return has_enough(); };
  s.on_begin = [this] { begin(); };
  s.on_message = [this](const incoming& m, std::int64_t place) { take(m, place); };
  s.on_current = [this] { become_current(); };
  s.on_late = [this](failure why) { become_late(std::move(why)); };
  reader_ = control_.follow(std::move(s));
}

void stream_facts::when_tried(std::function<void()> then) {
  follow();
  current_ || late_ ? then() : until_tried_.push_back(std::move(then));
}

void stream_facts::when_read(std::function<void()> then) {
  follow();
  current_ ? then() : until_read_.push_back(std::move(then));
}

// ---- writing ----

void stream_facts::set(std::vector<fact> changes, done then) {
  if (changes.empty()) return then({});
  ++setting_;
  when_tried([this, changes = std::move(changes), then = std::move(then)] {
    --setting_;
    const std::size_t bytes = facts_.bytes_after(changes);
    if (bytes > std::max(kMaxBytes, facts_.bytes())) {
      return then(failure{errc::refused, "cannot set shared state: schedules and pauses would take " +
                                             std::to_string(bytes) + " bytes, and RabbitMQ keeps " +
                                             std::to_string(kMaxBytes) + "; remove some"});
    }
    if (whole_ && needs_snapshot()) write_snapshot();
    set_unread(changes, then);
  });
}

void stream_facts::set_unread(const std::vector<fact>& changes, done then) {
  const std::string id = make_message_id(loop_.wall(), random_);
  if (reader_) own_.emplace(id, own_change::sent);
  tell(changes, id, 0, [this, id, then = std::move(then)](maybe_failure why) {
    const auto own = own_.find(id);
    if (own != own_.end()) {
      if (why || own->second == own_change::read) {
        own_.erase(own);
      } else {
        own->second = own_change::confirmed;
      }
    }
    if (why) why->text = "cannot set shared state: " + why->text;
    then(std::move(why));
  });
}

void stream_facts::tell(const std::vector<fact>& facts, const std::string& id, std::int64_t until, done then) {
  std::string text;
  for (const fact& f : facts) put(text, f);
  const std::size_t count = std::max<std::size_t>((text.size() + kPartBytes - 1) / kPartBytes, 1);
  std::vector<message> messages;
  for (std::size_t i = 0; i < count; ++i) {
    message m;
    m.data = body(std::string_view(text).substr(i * kPartBytes, kPartBytes));
    m.jobs = 0;
    m.headers = {{kStepHeader, id}, {kPartHeader, std::to_string(i + 1)}, {kPartsHeader, std::to_string(count)}};
    if (until > 0) m.headers.push_back({kUntilHeader, std::to_string(until)});
    messages.push_back(std::move(m));
  }
  control_.tell(kFactsStream, std::move(messages), std::move(then));
}

bool stream_facts::needs_snapshot() const {
  if (snapshot_moved_ && reactor::clock::now() < *snapshot_moved_ + kSnapshotStalls) return false;
  return current_ && !reading_ && since_snapshot_ >= std::clamp(2 * facts_.bytes(), kSoonestSnapshot, kLatestSnapshot);
}

void stream_facts::write_snapshot() {
  snapshot_moved_ = reactor::clock::now();
  tell(facts_.after(0).facts, make_message_id(loop_.wall(), random_), place_ + 1, [](const maybe_failure&) {});
}

// Usually the next transport that sets a fact writes the snapshot. But older versions fill the stream with marks, and
// write none. Each reader waits for a random time, which is longer for a large snapshot, so that only one writes it. A
// reader that has missed facts waits for those that have not.
void stream_facts::write_snapshot_later() {
  if (snapshot_armed_ || !needs_snapshot()) return;
  snapshot_armed_ = true;
  constexpr std::size_t kBytesPerMs = 250;
  const std::chrono::milliseconds wait(random_() % (1'000 + facts_.bytes() / kBytesPerMs));
  reactor_.after(whole_ ? wait : wait + kOthersFirst, [this] {
    snapshot_armed_ = false;
    if (!needs_snapshot()) return;
    whole_ = true;  // no other reader knows more
    write_snapshot();
  });
}

// ---- reading ----

void stream_facts::begin() {
  reading_ = true;
  fresh_ = {};
  first_ = place_ = -1;
  whole_ = false;
  steps_.clear();
  open_.clear();
  seen_.clear();
  seen_before_.clear();
  since_snapshot_ = 0;
}

void stream_facts::take(const incoming& m, std::int64_t place) {
  place_ = place;
  if (first_ < 0) {
    first_ = place;
    whole_ = whole_ || place == 0;
  }
  const std::string id(text_header(m.props, kStepHeader));
  const std::int64_t part = number_header(m.props, kPartHeader);
  const std::int64_t count = number_header(m.props, kPartsHeader);
  const std::int64_t until = number_header(m.props, kUntilHeader);
  if (until > 0) {
    snapshot_moved_ = reactor::clock::now();
  } else {
    since_snapshot_ += kMessageBytes + m.data.size();
    write_snapshot_later();
  }
  if (id.empty() || part < 1 || part > count) return;
  parts& p = open_[id];
  p.of_snapshot = until > 0;
  p.texts.emplace(part, p.of_snapshot && whole_ ? std::string_view() : m.data.view());
  if (static_cast<std::int64_t>(p.texts.size()) < count) return;
  std::string text;
  for (const auto& [number, one] : p.texts) text += one;
  open_.erase(id);
  if (is_copy(id)) return;
  until > 0 ? take_snapshot(text, until) : take_step(id, {place + 1, take_facts(text)});
}

bool stream_facts::is_copy(const std::string& id) {
  if (seen_before_.count(id) != 0 || !seen_.insert(id).second) return true;
  if (seen_.size() >= kMaxSeen) seen_before_ = std::exchange(seen_, {});
  return false;
}

void stream_facts::take_step(const std::string& id, step s) {
  if (!reading_) {
    facts_.set(std::move(s.changes), s.revision);
  } else if (whole_) {
    fresh_.set(std::move(s.changes), s.revision);
  } else {
    steps_.push_back(std::move(s));
  }
  const auto own = own_.find(id);
  if (own == own_.end()) return;
  if (own->second == own_change::confirmed) {
    own_.erase(own);
  } else {
    own->second = own_change::read;
  }
  if (!reading_ && !misses_own()) answer_all();
}

void stream_facts::take_snapshot(std::string_view text, std::int64_t until) {
  since_snapshot_ = 0;
  snapshot_moved_.reset();
  // If reading started later than that revision, some changes after it are missing.
  if (whole_ || until < first_) return;
  if (!reading_) return reader_->begin_again();
  whole_ = true;
  fresh_ = fact_map(take_facts(text), until);
  for (step& s : std::exchange(steps_, {})) {
    if (s.revision > until) fresh_.set(std::move(s.changes), s.revision);
  }
}

// Reading may have begun within a change that is not in the snapshot.
bool stream_facts::has_enough() const {
  return whole_ && std::all_of(open_.begin(), open_.end(), [](const auto& each) {
           return each.second.of_snapshot || each.second.texts.count(1) != 0;
         });
}

void stream_facts::become_current() {
  if (std::exchange(reading_, false)) {
    whole_ = whole_ || first_ < 0;
    if (!whole_) {
      control_.warn("facts_lost", std::string("the stream \"") + kFactsStream +
                                      "\" has lost messages, so pauses and schedules may be missing; " + kStreamPolicy);
    }
    for (step& s : std::exchange(steps_, {})) fresh_.set(std::move(s.changes), s.revision);
    // The stream may be another one, so every caller gets all facts.
    if (current_) base_ += facts_.revision() + 1;
    facts_ = std::exchange(fresh_, {});
  }
  current_ = true;
  late_ = {};
  on_problem_();
  if (!misses_own()) answer_all();
  for (const auto& then : std::exchange(until_tried_, {})) then();
  for (const auto& then : std::exchange(until_read_, {})) then();
  write_snapshot_later();
}

void stream_facts::become_late(failure why) {
  // Before the first reading, the worker gets the failure as an answer.
  if (current_ && why.code != errc::closed) control_.warn("pauses_unknown", why.text + kStartsNoJob);
  late_ = std::move(why);
  on_problem_();
  answer_all();
  for (const auto& then : std::exchange(until_tried_, {})) then();
}

bool stream_facts::misses_own() const {
  return std::any_of(own_.begin(), own_.end(), [](const auto& own) { return own.second == own_change::confirmed; });
}

void stream_facts::forget_confirmed() {
  for (auto own = own_.begin(); own != own_.end();) {
    own = own->second == own_change::confirmed ? own_.erase(own) : std::next(own);
  }
}

// ---- answering ----

void stream_facts::read(std::int64_t after, reply then) {
  when_tried([this, after, then = std::move(then)] {
    question q{after, then, 0};
    if (!current_ || !misses_own()) return answer(q);
    // Answers with what is known by then.
    q.timer = reactor_.after(kPatience, [this] {
      forget_confirmed();
      answer_all();
      reader_->miss_message();
    });
    questions_.push_back(std::move(q));
  });
}

void stream_facts::answer_all() {
  for (const question& q : std::exchange(questions_, {})) {
    reactor_.cancel(q.timer);
    answer(q);
  }
}

void stream_facts::answer(const question& q) {
  if (!current_) {
    q.then({}, late_);
    return;
  }
  changed_facts found = facts_.after(std::max<std::int64_t>(q.after - base_, 0));
  found.revision += base_;
  for (fact& f : found.facts) f.revision += base_;
  q.then(std::move(found), {});
}

void stream_facts::close() { become_late({errc::closed, "cannot read shared state: the transport is closed"}); }

}  // namespace leveret::core::rabbitmq
