// The rules of src/gates/. Each test opens a broker, which takes time, so a test has the rules of one subject.
#include "conformance/fixture.hpp"
#include "conformance/gate_calls.hpp"
#include "message/claim.hpp"

namespace leveret::conformance::gates_test {
namespace {

using core::gate_changes;
using core::message;
using core::opening_status;
using core::parked_message;
using std::chrono::hours;

class gates : public conformance {};

/// A message whose job has a chosen id.
message with_id(const std::string& queue, const std::string& id, core::unix_ms window = kOneDay) {
  message m = make_message(queue, "{\"task\":\"work\"}\n");
  const core::claim key{core::held_until::end, core::wall_clock_now() + window, id + "/1", core::key_of_id(id)};
  m.headers = {{core::kHeaderClaim, core::claim_text(key)}};
  return m;
}

TEST_P(gates, the_first_value_wins_unless_it_has_failed_and_the_gate_is_not_sealed) {
  side s(broker());
  EXPECT_TRUE(s.transport().gates() != nullptr);
  const std::string missing = core::told_gate(fresh_job());
  EXPECT_EQ(gate_named(s, missing).gate, "");
  EXPECT_EQ(entry_texts(s, {missing}), texts{});
  const std::string gate = kept_steps(s);
  using values = std::vector<std::optional<std::string>>;
  EXPECT_EQ(put_entries(s, {{gate, "a", "1"}, {gate, "a", "2"}, {gate, "b", "3", true}, {missing, "a", "4"}}).earlier,
            (values{std::nullopt, "1", std::nullopt, std::nullopt}));
  EXPECT_EQ(gate_named(s, missing).gate, "") << "an entry creates no gate";
  EXPECT_EQ(gate_named(s, gate).failed, 1u);
  EXPECT_EQ(put_entries(s, {{gate, "a", "5", true}, {gate, "b", "6"}, {gate, "c", "7", true}}).earlier,
            (values{"1", std::nullopt, std::nullopt}));
  change_gates(s, &gate_changes::sealed, {gate, missing});
  EXPECT_EQ(put_entries(s, {{gate, "c", "8"}, {gate, "d", ""}}).earlier, (values{"7", std::nullopt}));
  EXPECT_EQ(entry_texts(s, {gate}), (texts{"a=1", "b=6", "c=7!", "d="}));
  const core::gate_info info = gate_named(s, gate);
  EXPECT_EQ(std::tuple(info.entries, info.failed, info.sealed), std::tuple(4u, 1u, true));
  EXPECT_LT(std::abs(read_entries(s, {gate}).entries.at(0).time - core::wall_clock_now()), kOneHour);
}

TEST_P(gates, entries_are_read_by_key_or_in_pages_in_the_order_of_their_bytes) {
  side s(broker());
  const std::string gate = kept_steps(s);
  const std::string odd("\xff\0'", 3);
  put_entries(s, {{gate, "b", "1"}, {gate, odd, odd}, {gate, "a b", "2"}, {gate, "B", "3"}, {gate, "a\n", "4"}});
  EXPECT_EQ(entry_texts(s, {gate}), (texts{"B=3", "a\n=4", "a b=2", "b=1", odd + "=" + odd}));
  EXPECT_EQ(entry_texts(s, {gate, {"b", "none", "B"}}), (texts{"b=1", "B=3"}));
  EXPECT_EQ(entry_texts(s, {gate, {}, "a b", 2}), (texts{"a b=2", "b=1"}));
  EXPECT_TRUE(read_entries(s, {gate, {}, "a b", 2}).more);
  EXPECT_FALSE(read_entries(s, {gate, {}, "a b", 3}).more);

  const std::string large = kept_steps(s);
  const std::string half(core::kEntryPageBytes / 2, 'x');
  put_entries(s, {{large, "1", half}, {large, "2", half}, {large, "3", "x"}});
  for (const texts& keys : {texts{}, texts{"1", "2", "3"}}) {
    const core::entry_page page = read_entries(s, {large, keys});
    EXPECT_EQ(page.entries.size(), 2u);
    EXPECT_TRUE(page.more);
  }
}

TEST_P(gates, gates_are_found_by_name_by_job_and_in_pages_by_prefix) {
  side s(broker());
  const std::string job = fresh_job();
  const std::string prefix = "sent " + fresh_id() + "%_";
  const std::string steps = kept_steps(s, job);
  const std::string other = fresh_job();
  change_gates(s, &gate_changes::kept,
               {{prefix + "b", job, steps},
                {prefix + "B", job, steps},
                {prefix + "a", other},
                {prefix.substr(0, prefix.size() - 1) + "z", other}});
  EXPECT_EQ(gate_names(s, {{steps, "job none 0", prefix + "a"}}), (texts{steps, prefix + "a"}));
  EXPECT_EQ(gate_names(s, {{}, {job}}), (texts{steps, prefix + "B", prefix + "b"}));
  EXPECT_EQ(gate_names(s, {{}, {}, prefix, {}, 2}), (texts{prefix + "B", prefix + "a"}));
  EXPECT_EQ(gate_names(s, {{}, {}, prefix, prefix + "a", 2}), texts{prefix + "b"});
  const core::gate_info info = gate_named(s, prefix + "b");
  EXPECT_EQ(std::tuple(info.job, info.owner), std::tuple(job, steps));
}

TEST_P(gates, a_parked_message_leaves_unchanged_with_the_entry_that_it_waits_for) {
  side s(broker());
  side other(broker());
  const std::string queue = declared(s);
  consumer c(other, queue, {});
  const std::string gate = kept_steps(s);
  const std::string second_gate = kept_steps(s);
  parked_message for_two = waiting_for(queue, {second_gate, core::children_wait{2}});
  for_two.msg.reply = "reply-1";
  for_two.msg.headers = {{"x-some", "value"}};
  const parked_message for_key = waiting_for(queue, {gate, core::signal_wait{"b", "c"}});
  const parked_message for_time = waiting_for(queue, {gate});
  parked_message again = waiting_for(queue, {gate}, for_time.job);
  park(s, {for_two, for_key, for_time, again});
  put_entries(s, {{gate, "a", "1"}, {gate, "c", "1"}, {second_gate, "a", "1"}, {second_gate, "a", "2"}});
  EXPECT_EQ(parked_ids(s, queue), message_ids({for_two, for_key, for_time})) << "a job is parked once at a gate";

  put_entries(s, {{gate, "b", "1"}, {second_gate, "b", "1", true}});
  const std::vector<core::delivery> left = c.next(2);
  EXPECT_EQ(ids_of(left), message_ids({for_two, for_key})) << "in the order of parking";
  EXPECT_EQ(left[0].msg.data.view(), for_two.msg.data.view());
  EXPECT_EQ(left[0].msg.reply, "reply-1");
  ASSERT_NE(left[0].msg.find_header("x-some"), nullptr);
  EXPECT_LT(left[0].msg.due, core::wall_clock_now() + kOneHour);

  const parked_message late = waiting_for(queue, {gate, core::children_wait{3}});
  again.since = 5;
  park(s, {again, late});
  EXPECT_EQ(c.next().msg.id, late.msg.id) << "what it waits for is true already";
  EXPECT_EQ(parked_ids(s, queue), message_ids({for_time, again})) << "a later job with the same id is another job";
}

TEST_P(gates, a_parked_message_leaves_at_its_time_and_can_be_parked_again_by_its_settlement) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const std::string gate = kept_steps(s);
  parked_message first = waiting_for(queue, {gate, core::children_wait{1}});
  first.msg.due = core::wall_clock_now() + 50;
  park(s, {first});
  const core::delivery d = c.next();
  EXPECT_GE(core::wall_clock_now(), first.msg.due);
  EXPECT_EQ(s.must_stats(queue).parked, 0u);

  core::settlement part;
  part.token = d.token;
  part.final = false;
  part.changed_gates().entries = {{kept_steps(s), "a", "1"}};
  s.must_settle(part);
  EXPECT_EQ(gate_named(s, part.gates->entries[0].gate).entries, 1u) << "also in a settlement that is not final";

  const parked_message second = waiting_for(queue, {gate, core::children_wait{1}}, first.job);
  core::settlement end;
  end.token = d.token;
  end.changed_gates().parked = {second};
  s.must_settle(end);
  EXPECT_EQ(parked_ids(s, queue), texts{second.msg.id});
  put_entries(s, {{gate, "a", "1"}});
  EXPECT_EQ(c.next().msg.id, second.msg.id);
  EXPECT_EQ(c.delivered(), 2u);
}

TEST_P(gates, parked_messages_are_counted_and_listed_apart_from_delayed_ones) {
  side s(broker());
  const std::string queue = declared(s);
  const std::string limit = fresh_limit();
  const parked_message asleep = waiting_for(queue, {kept_steps(s), core::signal_wait{"a", "b"}});
  const std::vector<parked_message> limited = wanting_permits(4, queue, limit, 1);
  const parked_message elsewhere = waiting_for(broker().unique("new"), asleep.until);
  park(s, {asleep, elsewhere});
  park(s, limited);
  const core::queue_stats stats = s.must_stats(queue);
  EXPECT_EQ(stats.parked, 4u);
  EXPECT_EQ(stats.delayed.value_or(0), 0u);
  if (s.transport().behaviour().is_database) {
    message delayed = make_message(queue, "1\n");
    delayed.due = asleep.msg.due + 1;
    s.must_publish({delayed});
    EXPECT_EQ(s.must_stats(queue).delayed, 1u);
    const auto delayed_ids = [&](const std::string& id) {
      return browsed_ids(must_call(s, *s.transport().index(), &core::parts::message_index::browse,
                                   core::browse_query{queue, core::message_state::delayed, id, {}, 1}));
    };
    EXPECT_EQ(delayed_ids({}), texts{delayed.id});
    for (const std::string& id : {asleep.job, asleep.msg.id, limited[1].job}) EXPECT_EQ(delayed_ids(id), texts{});
  }

  const core::message_page page = browse_parked(s, queue, {}, {}, 2);
  ASSERT_EQ(browsed_ids(page), message_ids({asleep, limited[1]}));
  EXPECT_TRUE(page.more);
  const core::gate_condition& until = page.entries[0].until;
  const auto& keys = std::get<core::signal_wait>(until.what);
  EXPECT_EQ(std::tuple(until.gate, keys.from, keys.to), std::tuple(asleep.until.gate, "a", "b"));
  EXPECT_EQ(page.entries[0].msg.due, asleep.msg.due);
  EXPECT_EQ(page.entries[1].msg.due, core::kNeverDue);
  const core::message_page rest = browse_parked(s, queue, {}, page.entries[1].cursor, 2);
  EXPECT_EQ(browsed_ids(rest), message_ids({limited[2], limited[3]}));
  EXPECT_FALSE(rest.more);

  EXPECT_EQ(browse_parked(s, {}, limited[3].job).entries.at(0).jobs_before, 2u);
  EXPECT_EQ(browse_parked(s, {}, elsewhere.job).entries.at(0).msg.queue, elsewhere.msg.queue) << "it made its queue";
  EXPECT_EQ(browsed_ids(browse_parked(s, queue, elsewhere.job)), texts{});
}

TEST_P(gates, permits_go_to_the_oldest_messages_and_count_once) {
  side s(broker());
  side other(broker());
  const std::string queue = declared(s);
  consumer c(other, queue, {});
  const std::string limit = fresh_limit();
  const std::vector<parked_message> p = wanting_permits(7, queue, limit, 2);
  park(s, p);
  park(s, p);  // as after a doubtful failure
  EXPECT_EQ(ids_of(c.next(2)), message_ids({p[0], p[1]}));
  const core::gate_info info = gate_named(s, limit);
  EXPECT_EQ(std::tuple(info.most, info.held, info.waiting), std::tuple(2u, 2u, 5u));
  ASSERT_EQ(info.holders.size(), 2u);
  const core::permit_holder& holder = info.holders[info.holders[0].ticket == p[0].acquire.ticket ? 0 : 1];
  EXPECT_EQ(std::tuple(holder.ticket, holder.job, holder.queue), std::tuple(p[0].acquire.ticket, p[0].job, queue));
  EXPECT_LT(std::abs(holder.since - core::wall_clock_now()), kOneHour);
  EXPECT_EQ(read_gates(s, {{limit}, {}, {}, {}, 1000, 1}).at(0).holders.size(), 1u);

  give_back(s, {{limit, p[0].acquire.ticket},
                {limit, p[0].acquire.ticket},
                {limit, p[6].acquire.ticket},
                {fresh_limit(), p[1].acquire.ticket}});
  EXPECT_EQ(c.next().msg.id, p[2].msg.id);
  EXPECT_EQ(gate_named(s, limit).waiting, 4u) << "only a ticket with a permit gives one back";
  give_back(s, {{limit, p[1].acquire.ticket, 1}});
  EXPECT_EQ(gate_named(s, limit).waiting, 4u) << "the number is lower now";
  give_back(s, {{limit, "none", core::kNoLimit}});
  EXPECT_EQ(ids_of(c.next(4)), message_ids({p[3], p[4], p[5], p[6]}));
  for (const parked_message& each : p) give_back(s, {{limit, each.acquire.ticket}});
  EXPECT_EQ(gate_named(s, limit).gate, "") << "nothing holds it";
}

TEST_P(gates, messages_that_are_ahead_get_permits_first_and_the_oldest_wait_is_known) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const std::string limit = fresh_limit();
  std::vector<parked_message> p = wanting_permits(7, queue, limit, 1);
  p[1].msg.id = core::make_message_id(1'000'000, core::system_random());
  for (const std::size_t i : {2U, 4U, 5U, 6U}) std::get<core::permit_wait>(p[i].until.what).ahead = true;
  park(s, {p[0]});
  EXPECT_EQ(gate_named(s, limit).waiting_since, 0);
  park(s, {p.begin() + 1, p.end()});
  std::vector<std::uint64_t> before;
  for (std::size_t i = 1; i < p.size(); ++i) {
    before.push_back(browse_parked(s, queue, p[i].job).entries.at(0).jobs_before.value_or(99));
  }
  EXPECT_EQ(before, (std::vector<std::uint64_t>{4, 0, 5, 1, 2, 3}));
  cancel_job(s, cancellation_of(p[2].job));
  give_back(s, {{limit, p[0].acquire.ticket}});
  EXPECT_EQ(ids_of(c.next(3)), message_ids({p[0], p[2], p[4]}));
  EXPECT_EQ(gate_named(s, limit).waiting_since, 1'000'000);
  give_back(s, {{limit, p[4].acquire.ticket, 3}});
  EXPECT_EQ(ids_of(c.next(3)), message_ids({p[1], p[5], p[6]}));
  EXPECT_EQ(gate_named(s, limit).waiting_since, core::time_of(p[3].msg.id));
}

TEST_P(gates, the_first_number_of_a_limit_applies_in_the_change_that_sets_it) {
  side s(broker());
  const std::string limit = fresh_limit();
  park(s, wanting_permits(4, declared(s), limit, 1));
  core::gate_changes raising;
  raising.numbers.push_back({limit, std::nullopt, 3});
  raising.permit_changes.emplace_back(core::plan_again{limit});
  change_gates(s, raising);
  EXPECT_EQ(gate_named(s, limit).held, 3u);
}

TEST_P(gates, a_waiting_job_keeps_its_permit_until_a_purge_and_its_dropped_copy_does_not) {
  side s(broker());
  const std::string queue = declared(s);
  const std::string waits_in = declared(s, "waiting");
  const std::string limit = fresh_limit();
  const std::string job = fresh_job();
  const std::string steps = kept_steps(s, job);
  const std::vector<parked_message> copies{wanting_permit(queue, limit, 2, job), wanting_permit(queue, limit, 2, job)};
  park(s, copies);
  const auto held_after_wait_of = [&](const parked_message& copy) {
    parked_message waiting = waiting_for(waits_in, {steps}, job);
    waiting.msg.headers = copy.msg.headers;
    park(s, {waiting});
    return gate_named(s, limit).held;
  };
  EXPECT_EQ(held_after_wait_of(copies[0]), 2u);
  EXPECT_EQ(held_after_wait_of(copies[0]), 2u) << "the parked message has the same ticket";
  EXPECT_EQ(held_after_wait_of(copies[1]), 1u);
  EXPECT_EQ(s.purge(waits_in).first, 1u);
  EXPECT_EQ(gate_named(s, limit).held, 0u);
}

TEST_P(gates, a_message_takes_the_permit_whose_rest_ends_first_and_is_parked_until_then) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const std::string limit = fresh_limit();
  const auto hours_left = [&](const parked_message& p) {
    const core::unix_ms due = browse_parked(s, queue, p.job).entries.at(0).msg.due;
    return (due - core::wall_clock_now() + kOneHour / 2) / kOneHour;
  };
  const std::vector<parked_message> p = wanting_permits(7, queue, limit, 3);
  park(s, {p[0], p[1]});
  give_back(s, {{limit, p[0].acquire.ticket, 0, hours(5)}, {limit, p[1].acquire.ticket, 0, hours(2)}});
  EXPECT_EQ(gate_named(s, limit).gate, limit) << "it stays while a permit rests";
  park(s, {p[2], p[3], p[4], p[5], p[6]});
  EXPECT_EQ(ids_of(c.next(3)), message_ids({p[0], p[1], p[2]})) << "a new permit comes before a resting one";
  EXPECT_EQ(hours_left(p[3]), 2);
  EXPECT_EQ(hours_left(p[4]), 5);
  const core::gate_info info = gate_named(s, limit);
  EXPECT_EQ(std::tuple(info.held, info.waiting), std::tuple(3u, 2u));
  EXPECT_EQ(info.holders.at(2).ticket, p[4].acquire.ticket);
  EXPECT_EQ(s.must_stats(queue).parked, 4u);

  give_back(s, {{limit, p[4].acquire.ticket}});
  EXPECT_EQ(hours_left(p[5]), 5) << "the permit keeps its earlier rest";
  EXPECT_EQ(c.next().msg.id, p[4].msg.id) << "it does not wait for a permit that it no longer has";
  give_back(s, {{limit, p[3].acquire.ticket}, {limit, p[5].acquire.ticket, 2}});
  EXPECT_EQ(hours_left(p[6]), 5) << "a lower number ignores the permit whose rest ends first";
  EXPECT_EQ(ids_of(c.next(2)), message_ids({p[3], p[5]}));

  const parked_message last = wanting_permit(queue, limit, 2);
  park(s, {last});
  const core::unix_ms before = core::wall_clock_now();
  give_back(s, {{limit, p[2].acquire.ticket, 3, std::chrono::milliseconds(50)}});
  EXPECT_EQ(c.next().msg.id, last.msg.id);
  EXPECT_GE(core::wall_clock_now(), before + 50);

  give_back(s, {{limit, last.acquire.ticket, core::kNoLimit}});
  EXPECT_EQ(c.next().msg.id, p[6].msg.id) << "without a limit, it need not wait for five hours";
}

TEST_P(gates, a_rate_that_falls_and_rises_again_forgets_no_start) {
  side s(broker());
  const std::string queue = declared(s);
  const std::string limit = fresh_limit();
  const std::vector<parked_message> begun = wanting_permits(3, queue, limit, 3);
  park(s, begun);
  for (const parked_message& each : begun) give_back(s, {{limit, each.acquire.ticket, 0, hours(1)}});
  for (const std::uint32_t most : {1u, 3u, 1u, 3u}) park(s, {wanting_permit(queue, limit, most)});
  EXPECT_EQ(s.must_stats(queue).parked, 4u);
  EXPECT_EQ(gate_named(s, limit).held, 3u);
}

TEST_P(gates, a_cancelled_job_leaves_its_gate_without_a_permit) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const std::string limit = fresh_limit();
  const test_group group;
  change_gates(s, group.opening(0));
  const std::vector<parked_message> p = wanting_permits(3, queue, limit, 1);
  parked_message asleep = waiting_for(queue, {kept_steps(s)});
  asleep.msg.reply = core::reply_of_group(group.name);
  park(s, {p[0], p[1], asleep});
  EXPECT_EQ(c.next().msg.id, p[0].msg.id);
  for (const parked_message& each : {p[1], asleep}) {
    EXPECT_EQ(cancel_job(s, cancellation_of(each.job)), core::cancel_outcome::ended);
    EXPECT_EQ(c.next().msg.id, each.msg.id);
  }
  EXPECT_EQ(entry_texts(s, {group.ends}), texts{asleep.job + R"(={"line":1,"state":"cancelled"}!)"});

  EXPECT_EQ(cancel_job(s, cancellation_of(p[2].job)), core::cancel_outcome::asked);
  parked_message later = waiting_for(queue, asleep.until, asleep.job);
  later.since = core::wall_clock_now() + kOneHour;
  park(s, {p[2], later});
  EXPECT_EQ(c.next().msg.id, p[2].msg.id) << "it was cancelled before it was parked";
  const core::gate_info info = gate_named(s, limit);
  EXPECT_EQ(std::tuple(info.held, info.waiting), std::tuple(1u, 0u));
  static_cast<void>(cancel_job(s, cancellation_of(later.job)));
  EXPECT_EQ(parked_ids(s, queue), texts{later.msg.id}) << "it got the id after these cancellations";
}

TEST_P(gates, a_purge_removes_parked_messages_and_gives_back_their_permits) {
  side s(broker());
  const std::string purged = declared(s, "purged");
  const std::string queue = declared(s);
  const std::string limit = fresh_limit();
  const parked_message behind = wanting_permit(queue, limit, 2);
  park(s, wanting_permits(4, purged, limit, 2));
  park(s, {waiting_for(purged, {kept_steps(s)}), behind});
  EXPECT_EQ(s.purge(purged).first, 5u);
  const core::gate_info info = gate_named(s, limit);
  EXPECT_EQ(std::tuple(info.held, info.waiting), std::tuple(1u, 0u));
  const core::queue_stats stats = s.must_stats(purged);
  EXPECT_EQ(std::tuple(stats.ready, stats.parked), std::tuple(0u, 0u));
  EXPECT_EQ(consumer(s, queue, {}).next().msg.id, behind.msg.id);
}

TEST_P(gates, staged_children_are_invisible_until_their_opening_lets_them_out_once) {
  side s(broker());
  const std::string queue = declared(s);
  const test_group group;
  std::vector<message> children = make_messages(queue, 3);
  children[1].reply = core::reply_of_group(group.name);
  gate_changes staging = group.staging(children);
  std::swap(staging.staged[0], staging.staged[2]);
  change_gates(s, staging);
  change_gates(s, group.staging(make_messages(queue, 3)));
  EXPECT_EQ(s.must_stats(queue).parked, 0u);
  EXPECT_EQ(s.purge(queue).first, 0u);

  EXPECT_EQ(change_gates(s, group.opening(3)).opening, opening_status::opened);
  consumer c(s, queue, {});
  const std::vector<core::delivery> got = c.next(3);
  EXPECT_EQ(ids_of(got), ids_of(children));
  EXPECT_EQ(std::tuple(got[1].msg.reply, got[1].msg.data.view()), std::tuple(children[1].reply, "1\n"));
  EXPECT_EQ(entry_texts(s, {group.steps}), texts{"start=" + group.name});
  const core::gate_info ends = gate_named(s, group.ends);
  EXPECT_EQ(std::tuple(ends.children, ends.job, ends.owner), std::tuple(3u, group.parent, group.steps));

  const test_group second{group.parent};
  change_gates(s, second.staging(make_messages(queue, 1)));
  const core::gate_answer answer = change_gates(s, second.opening(1));
  EXPECT_EQ(std::tuple(answer.opening, answer.detail), std::tuple(opening_status::earlier, group.name));
  EXPECT_EQ(gate_named(s, second.ends).gate, "");
}

TEST_P(gates, an_opening_that_fails_a_check_lets_out_no_child) {
  side s(broker());
  const std::string queue = declared(s);
  const auto open = [&](const test_group& group, const std::vector<message>& children, std::uint32_t count) {
    gate_changes changes = group.opening(count);
    changes.staged = group.staging(children).staged;
    const core::gate_answer answer = change_gates(s, changes);
    EXPECT_EQ(gate_named(s, group.steps).entries, answer.opening == opening_status::opened ? 1u : 0u);
    return std::pair(answer.opening, answer.detail);
  };
  const test_group group;
  EXPECT_EQ(open(group, make_messages(queue, 1), 2).first, opening_status::incomplete);
  EXPECT_EQ(open(group, {}, 1).first, opening_status::incomplete) << "they are not staged any more";

  const std::string id = "child-" + fresh_id();
  const auto taken = std::pair(opening_status::id_taken, id + "/1");
  EXPECT_EQ(open(group, {with_id(queue, id), with_id(queue, id)}, 2), taken);
  const message first = with_id(queue, id);
  EXPECT_EQ(open(group, {first}, 1).first, opening_status::opened);
  EXPECT_EQ(open({}, {make_message(queue, "1\n"), with_id(queue, id)}, 2), taken);
  EXPECT_EQ(s.publish({with_id(queue, id)}).at(0).existing, id + "/1") << "the child has its id";

  test_group cancelled;
  static_cast<void>(cancel_job(s, cancellation_of(cancelled.parent)));
  EXPECT_EQ(open(cancelled, make_messages(queue, 1), 2).first, opening_status::cancelled);
  const message last = make_message(queue, "1\n");
  gate_changes later = cancelled.opening(1);
  later.staged = cancelled.staging({last}).staged;
  later.opening.value().since = core::wall_clock_now() + kOneHour;
  EXPECT_EQ(change_gates(s, later).opening, opening_status::opened);
  EXPECT_EQ(ids_of(consumer(s, queue, {}).next(2)), (texts{first.id, last.id}));
}

TEST_P(gates, a_parent_does_not_wait_for_children_that_the_store_has_lost) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const test_group never_opened;
  const parked_message parent = waiting_for(queue, {never_opened.ends, core::children_wait{2}}, never_opened.parent);
  park(s, {parent});
  EXPECT_EQ(c.next().msg.id, parent.msg.id);
}

TEST_P(gates, results_of_children_become_entries_and_let_their_parent_out) {
  side s(broker());
  const std::string queue = declared(s);
  consumer c(s, queue, {});
  const test_group group;
  const message child = make_message(queue, "1\n2\n");
  const std::string reply = core::reply_of_group(group.name);
  change_gates(s, group.staging({child}));
  change_gates(s, group.opening(1));
  const parked_message parent = waiting_for(queue, {group.ends, core::children_wait{2}}, group.parent);
  park(s, {parent});
  keep_results(s, {make_chunk(child.id, reply, 2, "20"), make_chunk(child.id, reply, 2, "21")});
  EXPECT_EQ(parked_ids(s, queue), texts{parent.msg.id}) << "a child ends once";
  core::settlement end;
  end.token = c.next().token;
  end.results = {make_chunk(child.id, reply, 1, "10")};
  s.must_settle(end);
  EXPECT_EQ(c.next().msg.id, parent.msg.id);
  EXPECT_EQ(entry_texts(s, {group.ends}),
            (texts{child.id + R"(/1={"line":1,"result":10})", child.id + R"(/2={"line":2,"result":20})"}));
}

INSTANTIATE_TEST_SUITE_P(transports, gates,
                         testing::Values(memory_kind(), sqlite_kind(), postgresql_kind(), rabbitmq_with_sqlite_kind(),
                                         rabbitmq_with_postgresql_kind()),
                         [](const testing::TestParamInfo<kind>& of) { return of.param.name; });

/// For stores that use the clock of this process.
class gate_times : public conformance {
 protected:
  /// A store may remove what has expired only with a change.
  static void let_pass(side& s, core::unix_ms time) {
    moved_clock::advance(time);
    change_gates(s, {});
  }

 private:
  const moved_clock clock_;
};

TEST_P(gate_times, a_gate_stays_as_long_as_it_is_kept_and_a_day_after_it_has_finished) {
  side s(broker());
  const std::string job = fresh_job();
  change_gates(s, &gate_changes::kept,
               {{"a", job, {}, hours(50)},
                {"a", job, {}, hours(1)},
                {"b", job},
                {"of a", job, "a", hours(1)},
                {"of b", job, "b"}});
  put_entries(s, {{"b", "key", "1"}, {"of b", "key", "1"}});
  change_gates(s, &gate_changes::finished, {"b", "of a", "none"});
  let_pass(s, kOneDay - 1);
  EXPECT_EQ(gate_names(s, {{}, {job}}), (texts{"a", "b", "of a", "of b"}));
  let_pass(s, 1);
  EXPECT_EQ(gate_names(s, {{}, {job}}), (texts{"a", "of a"}));
  let_pass(s, 26 * kOneHour);
  EXPECT_EQ(gate_names(s, {{}, {job}}), texts{});
  change_gates(s, &gate_changes::kept, {{"b", job}});
  EXPECT_EQ(entry_texts(s, {"b"}), texts{});
}

TEST_P(gate_times, a_limit_stays_until_its_last_rest_ends_and_staged_children_for_a_day) {
  side s(broker());
  const std::string queue = declared(s);
  const std::string limit = fresh_limit();
  const std::vector<parked_message> p = wanting_permits(3, queue, limit, 2);
  park(s, {p[0], p[1]});
  let_pass(s, 1000 * kOneDay);
  const test_group group;
  change_gates(s, group.staging(make_messages(queue, 1)));
  give_back(s, {{limit, p[0].acquire.ticket, 0, hours(1)}, {limit, p[1].acquire.ticket, 0, hours(24)}});
  let_pass(s, kOneHour);
  park(s, {p[2]});
  EXPECT_EQ(s.must_stats(queue).ready, 3u) << "a rest is over";
  give_back(s, {{limit, p[2].acquire.ticket}});
  EXPECT_EQ(gate_named(s, limit).gate, limit);
  let_pass(s, 23 * kOneHour);
  EXPECT_EQ(gate_named(s, limit).gate, "");
  EXPECT_EQ(change_gates(s, group.opening(1)).opening, opening_status::incomplete);
}

TEST_P(gate_times, a_parked_job_keeps_its_id_for_a_day_beyond_its_due_time) {
  side s(broker());
  const std::string queue = declared(s);
  const message sent = with_id(queue, "chosen", kOneHour);
  s.must_publish({sent});
  parked_message p = waiting_for(queue, {kept_steps(s)}, "chosen/1");
  p.msg.headers = sent.headers;
  park(s, {p});
  let_pass(s, 2 * kOneDay - 1);
  EXPECT_EQ(s.publish({with_id(queue, "chosen")}).at(0).existing, "chosen/1");
  let_pass(s, 1);
  EXPECT_EQ(s.publish({with_id(queue, "chosen")}).at(0).existing, "");
}

TEST_P(gate_times, the_copy_of_a_cancellation_keeps_its_time_and_frees_no_id) {
  side s(broker());
  const std::string queue = declared(s);
  s.must_publish({with_id(queue, "chosen")});
  s.must_settle(consumer(s, queue, {1}).next().token);
  parked_message p = waiting_for(queue, {kept_steps(s)}, "chosen/1");
  p.since = core::wall_clock_now() - 10;
  park(s, {p});
  core::cancellation copy = cancellation_of(p.job);
  copy.is_copy = copy.is_exact = true;
  copy.not_before = p.since - 1;
  EXPECT_EQ(cancel_job(s, copy), core::cancel_outcome::asked);
  copy.not_before = p.since;
  EXPECT_EQ(cancel_job(s, copy), core::cancel_outcome::ended);
  EXPECT_EQ(s.publish({with_id(queue, "chosen")}).at(0).existing, "chosen/1");
}

INSTANTIATE_TEST_SUITE_P(transports, gate_times, testing::Values(memory_kind(), sqlite_kind()),
                         [](const testing::TestParamInfo<kind>& of) { return of.param.name; });

}  // namespace
}  // namespace leveret::conformance::gates_test
