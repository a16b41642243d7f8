#include "transports/rabbitmq/streams/facts.hpp"

#include <algorithm>
#include <charconv>
#include <optional>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kStepHeader = "x-leveret-step";
constexpr const char* kPartHeader = "x-leveret-part";
constexpr const char* kPartsHeader = "x-leveret-parts";
constexpr const char* kUntilHeader = "x-leveret-until";  // of a snapshot: it contains all facts up to this revision
constexpr std::size_t kPartBytes = 512u << 10;
constexpr std::size_t kSnapshotEvery = 4u << 20;
// The stream has room for a snapshot, twice as many bytes of changes, and the next snapshot.
constexpr std::size_t kMaxBytes = 8u << 20;
constexpr std::size_t kMaxSeen = 10'000;
constexpr std::chrono::seconds kQuiet{60};
constexpr std::chrono::seconds kPatience{10};  // for what this transport has written itself

// Writes a fact: the size of the name and a space, the size of the value (or "-" for a removed fact) and a space, the
// name, the value.
void put(std::string& out, const fact& f) {
  out += std::to_string(f.name.size()) + " " + (f.value ? std::to_string(f.value->size()) : "-") + " " + f.name;
  if (f.value) out += *f.value;
}

std::optional<std::string_view> take_until_space(std::string_view& text) {
  const std::size_t end = text.find(' ');
  if (end == std::string_view::npos) return std::nullopt;
  const std::string_view word = text.substr(0, end);
  text.remove_prefix(end + 1);
  return word;
}

std::optional<std::string> take_bytes(std::string_view& text, std::string_view size) {
  std::size_t count = 0;
  const auto read = std::from_chars(size.data(), size.data() + size.size(), count);
  if (read.ec != std::errc() || read.ptr != size.data() + size.size() || count > text.size()) return std::nullopt;
  std::string out(text.substr(0, count));
  text.remove_prefix(count);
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
  if (std::exchange(following_, true)) return;
  followed_stream s;
  s.name = kFactsStream;
  s.on_begin = [this] { begin(); };
  s.on_message = [this](const incoming& m) { take(m); };
  s.on_current = [this](const incoming&) { become_current(); };
  s.on_late = [this](failure why) {
    late_ = std::move(why);
    answer_all();
  };
  control_.follow(std::move(s));
}

// ---- writing ----

void stream_facts::set(const std::vector<fact>& changes, done then) {
  follow();
  if (changes.empty()) {
    then({});
    return;
  }
  if (facts_.bytes() > kMaxBytes &&
      std::any_of(changes.begin(), changes.end(), [](const fact& f) { return f.value.has_value(); })) {
    then(failure{errc::refused, "cannot set facts: those that there are take " + std::to_string(facts_.bytes()) +
                                    " bytes, and RabbitMQ keeps " + std::to_string(kMaxBytes) + "; remove some"});
    return;
  }
  const std::string id = make_message_id(loop_.wall(), random_);
  own_.emplace(id, false);
  tell(changes, id, 0, [this, id, then = std::move(then)](maybe_failure why) {
    const auto own = own_.find(id);
    if (own != own_.end()) {
      if (why || seen_.count(id) != 0) {
        own_.erase(own);
      } else {
        own->second = true;
      }
    }
    if (why) why->text = "cannot set facts: " + why->text;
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

// The transport that has just changed a fact writes the snapshot. Usually no other one does it at the same time, and a
// second snapshot is harmless.
void stream_facts::write_snapshot_if_due() {
  if (since_snapshot_ < std::max(kSnapshotEvery, 2 * facts_.bytes())) return;
  since_snapshot_ = 0;
  tell(facts_.after(0).facts, make_message_id(loop_.wall(), random_), facts_.revision(), [](const maybe_failure&) {});
}

// ---- reading ----

void stream_facts::begin() {
  reading_ = true;
  fresh_ = {};
  first_ = -1;
  whole_ = false;
  steps_.clear();
  open_.clear();
  seen_.clear();
  since_snapshot_ = 0;
}

void stream_facts::take(const incoming& m) {
  last_news_ = reactor::clock::now();
  const std::int64_t place = number_header(m.props, kOffsetHeader);
  if (first_ < 0) {
    first_ = place;
    whole_ = place == 0;
  }
  const std::string id(text_header(m.props, kStepHeader));
  const std::int64_t part = number_header(m.props, kPartHeader);
  const std::int64_t count = number_header(m.props, kPartsHeader);
  if (id.empty() || part < 1 || part > count || seen_.count(id) != 0) return;
  parts& p = open_[id];
  p.bytes += m.data.size();
  p.texts.emplace(part, m.data.view());
  if (static_cast<std::int64_t>(p.texts.size()) < count) return;
  std::string text;
  for (const auto& [number, one] : p.texts) text += one;
  open_.erase(id);
  if (seen_.size() >= kMaxSeen) seen_.clear();
  seen_.insert(id);
  const std::int64_t until = number_header(m.props, kUntilHeader);
  if (until > 0) {
    take_snapshot(take_facts(text), until);
    return;
  }
  since_snapshot_ += text.size();
  step s{place + 1, take_facts(text)};
  if (!reading_) {
    facts_.set(std::move(s.changes), s.revision);
  } else if (whole_) {
    fresh_.set(std::move(s.changes), s.revision);
  } else {
    steps_.push_back(std::move(s));
  }
  saw(id);
}

void stream_facts::take_snapshot(std::vector<fact> all, std::int64_t until) {
  since_snapshot_ = 0;
  // If reading started later than that revision, some changes after it are missing.
  if (!reading_ || whole_ || until < first_) return;
  whole_ = true;
  fresh_ = fact_map(std::move(all), until);
  for (step& s : steps_) {
    if (s.revision > until) fresh_.set(std::move(s.changes), s.revision);
  }
  steps_.clear();
}

void stream_facts::become_current() {
  if (!std::exchange(reading_, false)) return;
  for (step& s : steps_) fresh_.set(std::move(s.changes), s.revision);
  steps_.clear();
  if (fresh_.revision() < facts_.revision()) base_ += facts_.revision();
  facts_ = std::exchange(fresh_, {});
  current_ = true;
  last_news_ = reactor::clock::now();
  late_ = {};
  answer_all();
}

bool stream_facts::misses_own() const {
  return std::any_of(own_.begin(), own_.end(), [](const auto& own) { return own.second; });
}

void stream_facts::saw(const std::string& id) {
  const auto own = own_.find(id);
  if (own == own_.end()) return;
  if (own->second) own_.erase(own);
  if (reading_) return;
  if (!misses_own()) answer_all();
  write_snapshot_if_due();
}

// ---- answering ----

void stream_facts::read(std::int64_t after, reply then) {
  follow();
  // A program that only reads would not notice that messages stopped coming.
  const auto now = reactor::clock::now();
  if (current_ && now > last_news_ + kQuiet) {
    last_news_ = now;
    control_.read_again(kFactsStream);
  }
  question q{after, std::move(then), 0};
  if (current_ ? !misses_own() : late_.has_value()) {
    answer(q);
    return;
  }
  const std::uint64_t number = ++last_question_;
  // Answers with what is known by then.
  if (current_) {
    q.timer = reactor_.after(kPatience, [this, number] {
      const auto found = questions_.find(number);
      if (found == questions_.end()) return;
      const question late = std::move(found->second);
      questions_.erase(found);
      answer(late);
      control_.read_again(kFactsStream);
    });
  }
  questions_.emplace(number, std::move(q));
}

void stream_facts::answer_all() {
  for (const auto& [number, q] : std::exchange(questions_, {})) {
    if (q.timer != 0) reactor_.cancel(q.timer);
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

void stream_facts::close() {
  if (!current_) late_ = failure{errc::closed, "cannot read facts: the transport is closed"};
  answer_all();
}

}  // namespace leveret::core::rabbitmq
