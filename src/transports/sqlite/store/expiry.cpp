#include "transports/sqlite/store/expiry.hpp"

#include <utility>

#include "codec/codec.hpp"
#include "codec/scanner.hpp"
#include "message/queue_names.hpp"
#include "transports/sqlite/file/schema.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kExpiredAtOnce = 2000;
constexpr std::size_t kCancellationsInASearch = 100'000;
constexpr std::size_t kSearchedAtOnce = 4u << 20;  // bytes; each message counts 400 more
constexpr unix_ms kIdleQueueTtl = 30ll * 86'400'000;

}  // namespace

bool expiry::is_due(unix_ms now, bool is_worker) {
  if (steady::now() >= next_check_) {
    next_check_ = steady::now() + std::chrono::minutes(1);
    statement expired(s_.db_,
                      "SELECT 1 FROM once WHERE expires <= ?1 UNION ALL SELECT 1 FROM report WHERE expires <= ?1");
    has_expired_rows_ = expired.query(now).next();
  }
  if (is_worker && cancellations_.empty() && last_cancellation_ != 0) {
    read_cancellations(now);
  } else if (is_worker && cancellations_.empty() && steady::now() >= next_search_) {
    next_search_ = steady::now() + std::chrono::hours(1);
    read_cancellations(now);
    has_queues_to_change_ = !families_to_change(now).empty();
  }
  return has_expired_rows_ || has_queues_to_change_ || !cancellations_.empty();
}

void expiry::step(unix_ms now, bool may_remove_queues) {
  const auto most = static_cast<std::int64_t>(s_.room(0).jobs_in_a_step(kExpiredAtOnce));
  if (has_expired_rows_) {
    statement keys(s_.db_, "DELETE FROM once WHERE n IN (SELECT n FROM once WHERE expires <= ?1 LIMIT ?2)");
    statement reports(
        s_.db_, "DELETE FROM report WHERE (kind, id) IN (SELECT kind, id FROM report WHERE expires <= ?1 LIMIT ?2)");
    has_expired_rows_ = keys.run(now, most) + reports.run(now, most) >= most;
  }
  if (std::exchange(has_queues_to_change_, false)) change_queues(now, may_remove_queues);
  if (cancellations_.empty() || !search_messages()) return;
  statement drop(s_.db_, "DELETE FROM cancelled WHERE n = ?1");
  for (std::int64_t count = 0; count < most && !cancellations_.empty(); ++count) {
    drop.run(cancellations_.extract(cancellations_.begin()).mapped());
  }
}

void expiry::read_cancellations(unix_ms now) {
  statement old(s_.db_, "SELECT id, n FROM cancelled WHERE n > ?1 AND expires <= ?2 ORDER BY n");
  for (rows r = old.query(last_cancellation_, now); cancellations_.size() < kCancellationsInASearch && r.next();) {
    cancellations_[std::string(r.text(0))] = last_cancellation_ = r.integer(1);
  }
  if (cancellations_.size() < kCancellationsInASearch) last_cancellation_ = 0;
  last_message_ = 0;
}

// A job is in its first message, or its line has its id. If it moves during the search, it gets a higher key.
bool expiry::search_messages() {
  statement messages(s_.db_, "SELECT msg, id, data FROM body WHERE msg > ?1 ORDER BY msg");
  std::size_t bytes = 0;
  for (rows r = messages.query(last_message_); r.next();) {
    if (bytes >= kSearchedAtOnce) return false;
    last_message_ = r.integer(0);
    const std::string root(r.text(1));
    cancellations_.erase(root);
    cancellations_.erase(cancellations_.lower_bound(root + '/'), cancellations_.lower_bound(root + '0'));
    const std::string_view data = r.blob(2);
    bytes += data.size() + 400;
    if (data.find(R"("id")") == std::string_view::npos) continue;
    const std::vector<std::uint32_t> offsets = split_lines(data);
    for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
      std::string id;
      for (json::member_scanner line(data.substr(offsets[i], offsets[i + 1] - 1 - offsets[i])); line.next();) {
        if (line.key() == "id" && json::unescape(line.raw_value(), id)) cancellations_.erase(id);
      }
    }
  }
  return true;
}

// As clean_queues of PostgreSQL. The mark of an idle queue is a report, so that older programs need no new schema.
std::map<std::string, expiry::family> expiry::families_to_change(unix_ms now) {
  std::map<std::string, family> all;
  statement queues(
      s_.db_, "SELECT name, ready + delayed + running + dead > 0 OR queue IN (SELECT queue FROM consumer) FROM queue");
  for (rows r = queues.query(); r.next();) {
    family& f = all[family_of(r.text(0))];
    f.parts.emplace_back(r.text(0));
    f.is_used = f.is_used || r.integer(1) != 0 || is_shard(r.text(0));
  }
  statement facts(s_.db_, R"(
    SELECT substr(name, instr(name, '/') + 1) FROM fact WHERE removed = 0 AND (name GLOB 'declared/*' OR name GLOB 'pause/*'
      AND CAST(substr(value, instr(value, '"until":') + 8) AS INTEGER) NOT BETWEEN 1 AND ?1))");
  for (rows r = facts.query(now); r.next();) all[std::string(r.text(0).substr(0, r.text(0).find('/')))].is_used = true;
  for (const report& mark : s_.reports(kIdleQueueReport, {}, now)) all[mark.id].idle_since = mark.time;
  for (auto each = all.begin(); each != all.end();) {
    const family& f = each->second;
    const bool changes = f.is_used ? f.idle_since != 0 : f.idle_since < now - kIdleQueueTtl;
    each = changes ? std::next(each) : all.erase(each);
  }
  return all;
}

void expiry::change_queues(unix_ms now, bool may_remove) {
  statement drop(s_.db_, "DELETE FROM queue WHERE name = ?1");
  std::vector<fact> facts;
  for (const auto& [name, f] : families_to_change(now)) {
    if (!f.is_used && f.idle_since == 0) {
      s_.set_report_.run(std::string_view(kIdleQueueReport), name, now, INT64_MAX, std::string_view());
      continue;
    }
    if (f.is_used || may_remove) s_.mark_as_used(name);
    if (f.is_used || !may_remove) continue;
    for (const char* kind : {"pause/", "purged/"}) facts.push_back({kind + name, std::nullopt});
    for (const std::string& part : f.parts) {
      drop.run(part);
      facts.push_back({std::string(kPriorityFact) + part, std::nullopt});
    }
  }
  s_.set_facts(facts);
  s_.queues_.clear();
  if (s_.db_.integer("SELECT count(*) FROM sqlite_schema WHERE name = 'parked_count'") != 0) {
    s_.db_.execute("DELETE FROM parked_count WHERE queue NOT IN (SELECT queue FROM queue)");
  }
}

}  // namespace leveret::core::sqlite
