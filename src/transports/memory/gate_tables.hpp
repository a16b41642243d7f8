/// The tables of gates/rows.hpp in memory. Only gates.cpp includes this.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "gates/transaction.hpp"
#include "transports/memory/broker.hpp"
#include "transports/memory/gates.hpp"

namespace leveret::core::memory {

inline gate* find_gate(gates& all, const std::string& name) {
  const auto found = all.by_name.find(name);
  return found == all.by_name.end() ? nullptr : &found->second;
}

/// The second members of the pairs that begin with `first`.
template <class Second>
std::vector<Second> all_with(const std::set<std::pair<std::string, Second>>& pairs, const std::string& first) {
  std::vector<Second> found;
  for (auto at = pairs.lower_bound({first, {}}); at != pairs.end() && at->first == first; ++at) {
    found.push_back(at->second);
  }
  return found;
}

inline void remove_gate(gates& all, const std::string& name) {
  const gate_row& g = all.by_name.at(name).saved;
  all.by_expiry.erase({g.expires, name});
  all.by_job.erase({g.job, name});
  all.by_name.erase(name);
}

inline std::uint64_t parking_number(const parked_row& p) { return static_cast<std::uint64_t>(p.msg); }

/// Takes a message from the indexes of parked ones.
inline void unlist(gates& all, const parked_row& p) {
  all.parked_by_job.erase({p.job, parking_number(p)});
  all.conditions.erase({p.until.gate, parking_number(p)});
  if (gate* const g = find_gate(all, p.until.gate)) g->end_wait(parking_number(p));
}

class gate_rows final : public gate_table {
 public:
  explicit gate_rows(gates& all) : all_(all) {}

  std::optional<gate_row> find(const std::string& name) override {
    const gate* const g = find_gate(all_, name);
    return g == nullptr ? std::nullopt : std::optional(g->row());
  }

  std::int64_t create(const std::string& name) override {
    all_.by_name[name].saved.name = name;
    return ++all_.last_key;
  }

  void save(const gate_row& g) override {
    gate_row& saved = all_.by_name.at(g.name).saved;
    all_.by_expiry.erase({saved.expires, g.name});
    if (g.expires != 0) all_.by_expiry.emplace(g.expires, g.name);
    if (!g.job.empty()) all_.by_job.emplace(g.job, g.name);
    saved = g;
  }

  void drop(const gate_row& g) override { remove_gate(all_, g.name); }

  std::optional<gate_entry> find_entry(const gate_row& g, const std::string& key) override {
    const auto found = entries(g).find(key);
    return found == entries(g).end() ? std::nullopt : std::optional(found->second);
  }

  bool has_entry(const gate_row& g, const signal_wait& range) override {
    const auto first = entries(g).lower_bound(range.from);
    return first != entries(g).end() && first->first < range.to;
  }

  bool add_entry(const gate_row& g, const gate_entry& entry, unix_ms time) override {
    const auto [at, is_new] = entries(g).try_emplace(entry.key, entry);
    if (is_new) at->second.time = time;
    return is_new;
  }

  void replace_entry(const gate_row& g, const gate_entry& entry, unix_ms time) override {
    entries(g).insert_or_assign(entry.key, entry).first->second.time = time;
  }

  bool drop_entry(const gate_row& g, const std::string& key) override { return entries(g).erase(key) != 0; }

 private:
  std::map<std::string, gate_entry>& entries(const gate_row& g) { return all_.by_name.at(g.name).entries; }

  gates& all_;
};

class permit_rows final : public permit_table {
 public:
  explicit permit_rows(gates& all) : all_(all) {}

  bool add(const gate_row& g, const permit_row& row) override {
    if (!row.holder.ticket.empty()) return at(g).held.try_emplace(row.holder.ticket, row).second;
    return at(g).resting.try_emplace({row.rests_until, ++all_.last_key}, row.count).second;
  }

  void drop(const gate_row& g, const permit_row& row) override {
    row.holder.ticket.empty() ? at(g).resting.erase({row.rests_until, row.key}) : at(g).held.erase(row.holder.ticket);
  }

  std::optional<permit_row> held_by(const gate_row& g, const std::string& ticket) override {
    const auto found = at(g).held.find(ticket);
    return found == at(g).held.end() ? std::nullopt : std::optional(found->second);
  }

  std::vector<permit_holder> holders(const gate_row& g) override {
    std::vector<permit_holder> found;
    for (const auto& [ticket, row] : at(g).held) found.push_back(row.holder);
    return found;
  }

  bool has_holder(const gate_row& g) override { return !at(g).held.empty(); }

  void each_rest(const gate_row& g, const permit_row& after,
                 const std::function<bool(const permit_row&)>& visit) override {
    const auto& resting = at(g).resting;
    auto rest = resting.upper_bound({after.rests_until, after.key});
    while (rest != resting.end() && visit({rest->first.second, rest->second, rest->first.first})) ++rest;
  }

  void resize_rest(const gate_row& g, const permit_row& rest, std::int64_t count) override {
    at(g).resting.at({rest.rests_until, rest.key}) = count;
  }

  unix_ms last_rest(const gate_row& g) override {
    return at(g).resting.empty() ? 0 : at(g).resting.rbegin()->first.first;
  }

 private:
  gate& at(const gate_row& g) { return all_.by_name.at(g.name); }

  gates& all_;
};

class parked_rows final : public parked_table {
 public:
  parked_rows(broker& b, touched_queues& touched) : b_(b), all_(b.gated), touched_(touched) {}

  bool store_message(const message& m, parked_row& p) override {
    queue& q = make_queue(b_, m.queue);
    touched_.add(q);
    ++q.parked;
    auto s = std::make_unique<stored>();
    s->msg = m;
    s->parked = ++all_.last_parked;
    p.msg = static_cast<std::int64_t>(s->parked);
    all_.parked.emplace(parking_number(p), parked_job{p, &q, q.delayed.emplace(m.due, std::move(s))});
    return true;
  }

  void add(const parked_row& p) override {
    all_.parked_by_job.emplace(p.job, parking_number(p));
    const permit_wait* const wait = p.until.permit();
    if (wait == nullptr) {
      all_.conditions.emplace(p.until.gate, parking_number(p));
    } else if (p.waits_for_permit()) {
      all_.by_name.at(p.until.gate).begin_wait(parking_number(p), *wait);
    }
  }

  void set_due(const parked_row& p, unix_ms due) override {
    drop(p);
    add(move_to(p, due));
  }

  void drop(const parked_row& p) override { unlist(all_, p); }

  void make_ready(const parked_row& p, unix_ms now) override { move_to(p, now); }

  // Messages with the same due time keep the order of parking.
  void flush() override {
    for (const std::uint64_t number : moved_) {
      parked_job& p = all_.parked.at(number);
      stored_ptr s = std::move(p.in->delayed.extract(p.place).mapped());
      s->msg.due = p.due;
      p.place = p.in->delayed.emplace(p.due, std::move(s));
      touched_.add(*p.in);
    }
  }

  std::vector<parked_row> of_job(const std::string& job) override {
    std::vector<parked_row> found;
    for (const std::uint64_t number : all_with(all_.parked_by_job, job)) found.push_back(row(number));
    return found;
  }

  std::vector<parked_row> without_ticket(const std::string& name, unix_ms now) override {
    std::vector<parked_row> found;
    for (const std::uint64_t number : all_with(all_.conditions, name)) {
      if (row(number).due > now) found.push_back(row(number));
    }
    return found;
  }

  std::vector<parked_row> planned(const gate_row& g, unix_ms now) override {
    std::set<std::pair<unix_ms, std::uint64_t>> in_order;
    for (const auto& [ticket, permit] : all_.by_name.at(g.name).held) {
      for (const parked_row& p : of_job(permit.holder.job)) {
        if (p.due > now && p.ticket == ticket && p.until.gate == g.name) in_order.emplace(p.due, parking_number(p));
      }
    }
    std::vector<parked_row> found;
    found.reserve(in_order.size());
    for (const auto& [due, number] : in_order) found.push_back(row(number));
    return found;
  }

  std::optional<parked_row> oldest_ahead(const gate_row& g) override { return first_of(all_.by_name.at(g.name).ahead); }

  std::optional<parked_row> oldest_with(const gate_row& g, job_priority priority) override {
    return first_of(all_.by_name.at(g.name).by_priority[priority]);
  }

  message message_of(const parked_row& p) override { return all_.parked.at(parking_number(p)).place->second->msg; }

  std::string queue_of(const parked_row& p) override { return all_.parked.at(parking_number(p)).in->name; }

  bool is_being_purged(const parked_row&) override { return false; }  // a purge is one step here

  bool was_cancelled(const std::string& job, unix_ms since) override {
    const auto found = b_.cancelled_at.find(job);
    return found != b_.cancelled_at.end() && found->second >= since;
  }

  void extend_claim(const claim& key, unix_ms until) override { b_.claimed.extend(key, until); }

 private:
  parked_row& row(std::uint64_t number) { return all_.parked.at(number); }

  std::optional<parked_row> first_of(const std::set<std::uint64_t>& numbers) {
    return numbers.empty() ? std::nullopt : std::optional(row(*numbers.begin()));
  }

  parked_row& move_to(const parked_row& p, unix_ms due) {
    moved_.insert(parking_number(p));
    parked_row& own = row(parking_number(p));
    own.due = due;
    return own;
  }

  broker& b_;
  gates& all_;
  touched_queues& touched_;
  std::set<std::uint64_t> moved_;  // their due times have changed
};

class staged_rows final : public staged_table {
 public:
  /// Only `publish` needs `sender`.
  staged_rows(broker& b, connection* sender, touched_queues& touched) : b_(b), sender_(sender), touched_(touched) {}

  void add(const staged_message& one, unix_ms expires) override {
    staged_group& group = b_.gated.staged[one.group];
    if (group.messages.empty()) group.expires = expires;
    group.messages.emplace(one.number, one.msg);
  }

  std::vector<staged_row> of_group(const std::string& group) override {
    std::vector<staged_row> found;
    if (b_.gated.staged.count(group) == 0) return found;
    for (const auto& [number, m] : messages(group)) found.push_back({static_cast<std::int64_t>(number), claim_of(m)});
    return found;
  }

  bool is_claimed(const std::string& key, unix_ms now) override { return b_.claimed.has(key, now); }

  void publish(const group_opening& opening, const staged_row& row, unix_ms now) override {
    publish_staged(*sender_, std::move(messages(opening.group).at(static_cast<std::uint64_t>(row.key))), now, touched_);
  }

  void drop(const std::string& group, const staged_row& row) override {
    messages(group).erase(static_cast<std::uint64_t>(row.key));
    if (messages(group).empty()) b_.gated.staged.erase(group);
  }

 private:
  std::map<std::uint64_t, message>& messages(const std::string& group) { return b_.gated.staged.at(group).messages; }

  broker& b_;
  connection* const sender_;
  touched_queues& touched_;
};

/// A transaction of the rules, with its tables.
struct gate_change {
  gate_change(broker& b, unix_ms now, touched_queues& touched, connection* sender = nullptr)
      : gates(b.gated),
        permits(b.gated),
        parked(b, touched),
        staged(b, sender, touched),
        t({gates, permits, parked, staged}, now) {}

  gate_rows gates;
  permit_rows permits;
  parked_rows parked;
  staged_rows staged;
  gate_transaction t;
};

}  // namespace leveret::core::memory
