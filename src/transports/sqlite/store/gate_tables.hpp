/// The tables of gates/rows.hpp in a SQLite file. Only gate_change.cpp includes this.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "gates/stored_form.hpp"
#include "gates/transaction.hpp"
#include "transports/replayed.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/store/gates.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

class gate_store::gate_rows final : public gate_table {
 public:
  explicit gate_rows(gate_store& all) : all_(all) {}

  std::optional<gate_row> find(const std::string& name) override { return all_.find(name); }

  std::int64_t create(const std::string&) override {
    ++all_.added_;
    return all_.s_.next_seq();
  }

  void save(const gate_row& g) override {
    all_.prepared(sql::kSaveGate)
        .run(g.key, g.name, g.job, g.owner, g.expires, g.entries, g.failed, stored_seal(g.sealed, g.order),
             stored_most(g), g.held, g.resting, g.waiting);
  }

  void drop(const gate_row& g) override { all_.prepared(sql::kDropGate).run(g.key); }

  std::optional<gate_entry> find_entry(const gate_row& g, const std::string& key) override {
    rows r = all_.prepared(sql::kEntry).query(g.key, blob_view{key});
    if (!r.next()) return std::nullopt;
    return gate_entry{g.name, key, std::string(r.blob(3)), r.integer(1) != 0, r.integer(2)};
  }

  bool has_entry(const gate_row& g, const signal_wait& range) override {
    return all_.prepared(sql::kHasEntry).query(g.key, blob_view{range.from}, blob_view{range.to}).next();
  }

  bool add_entry(const gate_row& g, const gate_entry& e, unix_ms time) override {
    const std::int64_t added =
        all_.prepared(sql::kAddEntry)
            .run(all_.s_.next_seq(), g.key, blob_view{e.key}, std::int64_t{e.failed}, time, blob_view{e.value});
    all_.added_ += added * cost_of(e.value.size());
    return added != 0;
  }

  void replace_entry(const gate_row& g, const gate_entry& e, unix_ms time) override {
    all_.prepared(sql::kReplaceEntry).run(g.key, blob_view{e.key}, std::int64_t{e.failed}, time, blob_view{e.value});
    all_.added_ += cost_of(e.value.size());
  }

  bool drop_entry(const gate_row& g, const std::string& key) override {
    return all_.prepared(sql::kDropEntryByKey).run(g.key, blob_view{key}) != 0;
  }

 private:
  gate_store& all_;
};

class gate_store::permit_rows final : public permit_table {
 public:
  explicit permit_rows(gate_store& all) : all_(all) {}

  bool add(const gate_row& g, const permit_row& row) override {
    const permit_holder& h = row.holder;
    const std::string queue = stored_queue_and_count(h.queue, row.count);
    return all_.prepared(sql::kAddPermit)
               .run(all_.s_.next_seq(), g.key, row.rests_until, h.since, h.ticket, h.job, queue) != 0;
  }

  void drop(const gate_row&, const permit_row& row) override { all_.prepared(sql::kDropPermit).run(row.key); }

  std::optional<permit_row> held_by(const gate_row& g, const std::string& ticket) override {
    rows r = all_.prepared(sql::kHeldPermit).query(g.key, ticket);
    if (!r.next()) return std::nullopt;
    auto [queue, count] = read_queue_and_count(r.text(3));
    return permit_row{
        r.integer(0), count, r.integer(1), {ticket, std::string(r.text(2)), std::move(queue), r.integer(4)}};
  }

  std::vector<permit_holder> holders(const gate_row& g) override { return all_.holders_of(g, g.held); }

  bool has_holder(const gate_row& g) override { return all_.prepared(sql::kHasHolder).query(g.key).next(); }

  void each_rest(const gate_row& g, const permit_row& after,
                 const std::function<bool(const permit_row&)>& visit) override {
    for (rows r = all_.prepared(sql::kRestsAfter).query(g.key, after.rests_until, after.key); r.next();) {
      if (!visit({r.integer(0), read_queue_and_count(r.text(2)).second, r.integer(1)})) break;
    }
  }

  void resize_rest(const gate_row&, const permit_row& rest, std::int64_t count) override {
    all_.prepared(sql::kSetPermits).run(rest.key, stored_queue_and_count({}, count));
  }

  unix_ms last_rest(const gate_row& g) override {
    rows r = all_.prepared(sql::kLastRest).query(g.key);
    return r.next() ? r.integer(0) : 0;
  }

 private:
  gate_store& all_;
};

class gate_store::parked_rows final : public parked_table {
 public:
  parked_rows(gate_store& all, const purge_state* purge) : all_(all), s_(all.s_), purge_(purge) {}

  bool store_message(const message& m, parked_row& p) override {
    p.msg = s_.next_seq();
    p.queue = s_.declare(m.queue);
    p.jobs = m.jobs;
    p.bytes = static_cast<std::int64_t>(m.data.size());
    return s_.add_body(p.msg, p.queue, m);
  }

  void add(const parked_row& p) override {
    const stored_wait wait = stored_form(p.until);
    s_.add_delayed(stored_due(p.due), p.msg, p.queue, p.jobs, p.bytes);
    all_.prepared(sql::kAddParked)
        .run(p.msg, p.queue, stored_due(p.due), p.job, p.since, blob_view{p.until.gate},
             static_cast<std::int64_t>(wait.entries), blob_view{wait.from}, blob_view{wait.to}, p.ticket);
    ++counts_[p.queue];
    ++all_.added_;
  }

  void set_due(const parked_row& p, unix_ms due) override {
    s_.drop_delayed(stored_due(p.due), p.msg, p.queue);
    s_.add_delayed(stored_due(due), p.msg, p.queue, p.jobs, p.bytes);
    all_.prepared(sql::kSetParkedDue).run(p.msg, stored_due(due));
    all_.prepared(sql::kSetBodyDue).run(p.msg, due);
  }

  void drop(const parked_row& p) override {
    all_.prepared(sql::kDropParked).run(p.msg);
    --counts_[p.queue];
    if (p.is_delayed) s_.drop_delayed(stored_due(p.due), p.msg, p.queue);
  }

  void make_ready(const parked_row& p, unix_ms now) override {
    if (p.due > now) all_.prepared(sql::kSetBodyDue).run(p.msg, now);
    s_.add_ready(p.queue, s_.next_seq(), p.msg, p.jobs, p.bytes);
  }

  void flush() override {
    for (const auto& [queue, count] : counts_) {
      if (count != 0) all_.prepared(sql::kCountParked).run(queue, count);
    }
    ++all_.added_;
  }

  std::vector<parked_row> of_job(const std::string& job) override {
    return all_of(all_.prepared(sql::kParkedJob).query(job));
  }

  std::vector<parked_row> without_ticket(const std::string& gate, unix_ms now) override {
    return all_of(all_.prepared(sql::kParkedAt).query(blob_view{gate}, now));
  }

  std::vector<parked_row> planned(const gate_row& g, unix_ms now) override {
    return all_of(all_.prepared(sql::kPlannedAt).query(blob_view{g.name}, now));
  }

  std::optional<parked_row> oldest_ahead(const gate_row& g) override {
    return first_of(all_.prepared(sql::kOldestAhead).query(blob_view{g.name}));
  }

  std::optional<parked_row> oldest_with(const gate_row& g, job_priority priority) override {
    return first_of(all_.prepared(sql::kOldestWaiting).query(blob_view{g.name}, blob_view{stored_priority(priority)}));
  }

  message message_of(const parked_row& p) override { return std::move(s_.read_bodies({lease{p.msg}}).front()); }

  std::string queue_of(const parked_row& p) override { return all_.queue_name(p.queue); }

  bool is_being_purged(const parked_row& p) override {
    return purge_ != nullptr && p.queue == purge_->queue && p.msg <= purge_->delayed_up_to;
  }

  bool was_cancelled(const std::string& job, unix_ms since) override { return s_.was_cancelled(job, since); }

  void extend_claim(const claim& key, unix_ms until) override {
    all_.prepared(sql::kExtendClaim).run(key.key, key.job, until);
  }

 private:
  static unix_ms stored_due(unix_ms due) { return std::min(due, kStoredNever); }

  static std::optional<parked_row> first_of(rows r) { return r.next() ? std::optional(parked_of(r)) : std::nullopt; }

  static std::vector<parked_row> all_of(rows r) {
    std::vector<parked_row> found;
    while (r.next()) found.push_back(parked_of(r));
    return found;
  }

  gate_store& all_;
  store& s_;
  const purge_state* const purge_;
  std::map<queue_key, std::int64_t> counts_;  // changes of `parked_count`
};

class gate_store::staged_rows final : public staged_table {
 public:
  explicit staged_rows(gate_store& all) : all_(all), s_(all.s_) {}

  void add(const staged_message& one, unix_ms expires) override {
    const message& m = one.msg;
    all_.prepared(sql::kAddStaged)
        .run(s_.next_seq(), blob_view{one.group}, static_cast<std::int64_t>(one.number), expires, m.queue, m.id,
             m.reply, std::int64_t{m.priority}, m.due, std::int64_t{m.jobs}, blob_view{encode_headers(m.headers)},
             blob_view{m.data.view()});
    all_.added_ += cost_of(m.data.size());
  }

  std::vector<staged_row> of_group(const std::string& group) override {
    std::vector<staged_row> found;
    for (rows r = all_.prepared(sql::kStagedOf).query(blob_view{group}); r.next();) {
      message m;
      m.headers = decode_headers(r.blob(2));
      found.push_back({r.integer(0), claim_of(m)});
    }
    return found;
  }

  bool is_claimed(const std::string& key, unix_ms now) override { return s_.holder_.query(key, now).next(); }

  void publish(const group_opening& opening, const staged_row& row, unix_ms now) override {
    message m;
    if (rows r = all_.prepared(sql::kStagedMessage).query(row.key); r.next()) {
      m.queue = r.text(0);
      m.id = r.text(1);
      m.reply = r.text(2);
      m.priority = static_cast<std::uint8_t>(r.integer(3));
      m.due = r.integer(4);
      m.jobs = static_cast<std::uint32_t>(r.count(5));
      m.headers = decode_headers(r.blob(6));
      m.data = body(r.blob(7));
    }
    s_.publish(m, s_.declare(m.queue), now);
    if (const std::optional<result_chunk> again = restarted_chunk(m)) s_.add_result(*again, now);
    if (const std::optional<claim>& key = row.claimed; key && key->expires > now) {
      s_.add_claim(key->key, opening.claim_prefix + key->job, key->expires, now);
    }
  }

  void drop(const std::string&, const staged_row& row) override { all_.prepared(sql::kDropStaged).run(row.key); }

 private:
  gate_store& all_;
  store& s_;
};

/// A transaction of the rules, with its tables.
struct gate_store::gate_change {
  gate_change(gate_store& all, unix_ms now, const purge_state* purge = nullptr)
      : gates(all), permits(all), parked(all, purge), staged(all), t({gates, permits, parked, staged}, now) {}

  gate_rows gates;
  permit_rows permits;
  parked_rows parked;
  staged_rows staged;
  gate_transaction t;
};

}  // namespace leveret::core::sqlite
