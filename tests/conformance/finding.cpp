// Finding messages in all queues, ending jobs that wait, and reading and erasing records.
#include <algorithm>
#include <map>

#include "conformance/fixture.hpp"
#include "conformance/gate_calls.hpp"

namespace leveret::conformance::finding_tests {
namespace {

using core::found_messages;
using core::maybe_failure;
using core::message;
using core::message_search;
using core::message_state;
using core::result_chunk;
using core::transport;
using core::waiting_change;

class finding : public conformance {};
class erasing : public conformance {};

using states = std::map<std::string, message_state>;

states states_of(const found_messages& found) {
  states all;
  for (const core::browsed_message& each : found.messages) EXPECT_TRUE(all.emplace(each.msg.id, each.state).second);
  return all;
}

found_messages find(side& s, message_search search) {
  return must_call(s, *s.transport().index(), &core::parts::message_index::find_message, std::move(search));
}

std::vector<bool> end_waiting(side& s, std::vector<waiting_change> changes) {
  return must_call(s, *s.transport().index(), &core::parts::message_index::end_waiting, std::move(changes));
}

message delayed(const std::string& queue, const std::string& lines) {
  message m = make_message(queue, lines);
  m.due = core::wall_clock_now() + kOneHour;
  return m;
}

waiting_change leaving(const message& m, const std::string& lines) {
  waiting_change change{m, m, {make_chunk(m.id, "sender", 1, "1")}};
  change.rest->data = core::body(lines);
  change.rest->jobs = make_message("", lines).jobs;
  return change;
}

texts fetched(side& s, const texts& ids) {
  texts all;
  for (const result_chunk& chunk : must_call(s, *s.transport().results(), &core::parts::result_store::fetch, ids))
    all.push_back(chunk.data);
  return all;
}

template <class Argument>
void must_do(side& s, void (core::parts::result_store::*call)(Argument, transport::done), Argument argument) {
  auto [then, answered] = s.once<maybe_failure>("a change of results");
  (s.transport().results()->*call)(std::move(argument), std::move(then));
  const auto [why] = answered.get();
  EXPECT_FALSE(why) << why->text;
}

TEST_P(finding, one_call_finds_messages_in_every_queue_and_state) {
  side s(broker());
  const message held = make_message(declared(s, "first"), "a\nb\n");
  const std::string second = declared(s, "second");
  const message ready = make_message(second, "c\n");
  const message later = delayed(declared(s, "third"), "d\ne\nf\n");
  const core::parked_message parked = waiting_for(second, {kept_steps(s), core::children_wait{1}});
  s.must_publish({held, make_message(second, "x\ny\n"), ready, later});
  park(s, {parked});
  consumer c(s, held.queue, {1, 32u << 20});
  static_cast<void>(c.next());

  const found_messages found =
      find(s, {{parked.job}, {held.id, ready.id, ready.id, later.id, fresh_id()}, false, true});
  EXPECT_EQ(states_of(found), (states{{held.id, message_state::running},
                                      {ready.id, message_state::ready},
                                      {later.id, message_state::delayed},
                                      {parked.msg.id, message_state::parked}}));
  for (const core::browsed_message& each : found.messages) {
    if (each.state == message_state::parked) {
      EXPECT_EQ(each.until.gate, parked.until.gate);
    }
    if (each.state != message_state::ready) continue;
    EXPECT_EQ(each.jobs_before, 2u);
    EXPECT_EQ(each.msg.queue, second);
    EXPECT_EQ(each.msg.data.view(), "c\n");
  }
  EXPECT_EQ(s.must_stats(held.queue).held_jobs, 2u);
  EXPECT_EQ(s.must_stats(later.queue).delayed_jobs, 3u);
  EXPECT_EQ(s.must_stats(second).delayed_jobs, 0u);
}

TEST_P(finding, a_job_is_sought_in_bodies_only_on_request) {
  side s(broker());
  const std::string job = fresh_job();
  const auto line = [](const std::string& id) { return R"({"id":")" + id + R"(","task":"t"})" + '\n'; };
  const message moved = make_message(declared(s, "first"), line(job));
  s.must_publish({moved, make_message(moved.queue, line(job + "0"))});
  EXPECT_EQ(states_of(find(s, {{job}})), states{});
  const found_messages found = find(s, {{fresh_job(), job}, {}, true});
  EXPECT_EQ(states_of(found), (states{{moved.id, message_state::ready}}));
  EXPECT_FALSE(found.more);
}

TEST_P(finding, a_search_that_is_cut_short_says_so) {
  side s(broker());
  const std::string queue = declared(s);
  s.must_publish({make_message(queue, "{\"task\":\"t\"}\n")});
  s.must_publish(make_messages(queue, core::kSoughtMessages));
  const found_messages found = find(s, {{core::kEveryJob}, {}, true});
  EXPECT_TRUE(found.more || !found.messages.empty());
}

TEST_P(finding, dead_records_and_cancellations_are_found_without_their_queue) {
  side s(broker());
  const std::string job = fresh_job();
  const texts queues{declared(s, "second"), declared(s, "first")};
  for (const std::string& queue : queues) {
    consumer c(s, queue, {1, 32u << 20});
    s.must_publish(make_messages(queue, 1));
    core::settlement end;
    end.token = c.next().token;
    end.dead = {{queue, job, "{}"}, {queue, fresh_job(), "{}"}};
    s.must_settle(end);
  }
  const core::unix_ms before = core::wall_clock_now();
  static_cast<void>(cancel_job(s, cancellation_of(job)));
  const found_messages found = find(s, {{job, fresh_job()}});
  ASSERT_EQ(found.dead.size(), 2u);
  EXPECT_EQ((texts{found.dead[0].queue, found.dead[1].queue}), queues);
  ASSERT_EQ(found.cancelled.size(), 1u);
  EXPECT_EQ(found.cancelled[0].id, job);
  EXPECT_GE(found.cancelled[0].time, before);
  EXPECT_LE(found.cancelled[0].time, core::wall_clock_now());
}

TEST_P(finding, a_held_message_tells_which_cancellations_came_before_it_was_taken) {
  side worker(broker());
  side other(broker());
  const std::string queue = declared(worker);
  consumer c(worker, queue, {10, 32u << 20});
  texts jobs;
  texts ids;
  // The worker's own cancellations too, because a SQLite transport numbers both from its reservations.
  for (side* const canceller : {&other, &worker, &worker, &other, &other}) {
    const message m = make_message(queue, "a\n");
    other.must_publish({m});
    ids.push_back(c.next().msg.id);
    static_cast<void>(cancel_job(*canceller, cancellation_of(jobs.emplace_back(fresh_job()))));
  }
  const found_messages found = find(other, {jobs, ids});
  ASSERT_EQ(found.messages.size(), ids.size());
  ASSERT_EQ(found.cancelled.size(), jobs.size());
  for (const core::browsed_message& held : found.messages) {
    const auto taken = std::find(ids.begin(), ids.end(), held.msg.id) - ids.begin();
    for (const core::cancelled_job& job : found.cancelled) {
      const auto cancelled = std::find(jobs.begin(), jobs.end(), job.id) - jobs.begin();
      EXPECT_EQ(job.number <= held.taken_after, cancelled < taken) << cancelled << " and " << taken;
    }
  }
}

TEST_P(finding, the_rest_of_a_message_keeps_its_place) {
  side s(broker());
  const std::string queue = declared(s);
  const std::vector<message> sent{make_message(queue, "a\nb\nc\n"), make_message(queue, "d\n"),
                                  make_message(queue, "e\n"), delayed(queue, "f\ng\nh\n")};
  s.must_publish(sent);
  waiting_change whole{sent[1]};
  whole.notices = {make_message(broker().unique("notices"), "told\n")};
  EXPECT_EQ(end_waiting(s, {leaving(sent[0], "b\nc\n"), whole, leaving(sent[3], "h\n")}), std::vector<bool>(3, true));
  EXPECT_EQ(s.must_stats(queue).ready_jobs, 3u);
  EXPECT_EQ(s.must_stats(queue).delayed_jobs, 1u);
  EXPECT_EQ(s.must_stats(whole.notices[0].queue).ready, 1u);
  EXPECT_EQ(fetched(s, {sent[0].id, sent[3].id}).size(), 2u);
  consumer c(s, queue, {10, 32u << 20});
  const std::vector<core::delivery> got = c.next(2);
  EXPECT_EQ(ids_of(got), (texts{sent[0].id, sent[2].id}));
  EXPECT_EQ(got[0].msg.data.view(), "b\nc\n");
  EXPECT_EQ(got[0].msg.jobs, 2u);
}

TEST_P(finding, nothing_of_a_change_is_made_if_its_message_is_not_as_it_was_seen) {
  side s(broker());
  const message held = make_message(declared(s, "first"), "a\nb\n");
  const message changed = make_message(declared(s, "second"), "a\nb\nc\n");
  const message never = make_message(changed.queue, "a\nb\n");
  s.must_publish({held, changed});
  consumer c(s, held.queue, {1, 32u << 20});
  static_cast<void>(c.next());
  EXPECT_EQ(end_waiting(s, {leaving(changed, "b\nc\n")}), std::vector<bool>{true});
  EXPECT_EQ(end_waiting(s, {leaving(held, "b\n"), leaving(changed, "a\nb\n"), leaving(never, "b\n"), {held}}),
            std::vector<bool>(4, false));
  EXPECT_EQ(fetched(s, {held.id, changed.id, never.id}).size(), 1u);
  EXPECT_EQ(find(s, {{}, {changed.id}}).messages.at(0).msg.data.view(), "b\nc\n");
}

TEST_P(finding, a_removed_message_gives_up_its_permit_and_its_turn) {
  side s(broker());
  const std::string queue = declared(s);
  const std::string limit = fresh_limit();
  const std::vector<core::parked_message> all = wanting_permits(4, queue, limit, 1);
  park(s, all);
  EXPECT_EQ(end_waiting(s, {{all[0].msg}, {all[1].msg}}), std::vector<bool>(2, true));
  const core::gate_info gate = gate_named(s, limit);
  EXPECT_EQ(gate.waiting, 1u);
  ASSERT_EQ(gate.holders.size(), 1u);
  EXPECT_EQ(gate.holders[0].job, all[2].job);
  EXPECT_EQ(s.must_stats(queue).parked, 1u);
}

TEST_P(erasing, a_chunk_that_gets_other_data_keeps_its_place) {
  side s(broker());
  const std::string id = fresh_id();
  const std::vector<result_chunk> chunks{make_chunk(id, "sender", 1, "1"), make_chunk(id, "sender", 2, "2")};
  must_do(s, &core::parts::result_store::keep_results, chunks);
  must_do(s, &core::parts::result_store::erase,
          core::erasure{{{id, chunks[0].data, "erased\n"}, {id, "changed meanwhile\n", "x\n"}}, {}, {}});
  must_do(s, &core::parts::result_store::keep_results, {make_chunk(id, "sender", 3, "3")});
  EXPECT_EQ(fetched(s, {id}), (texts{"erased\n", chunks[1].data, make_chunk(id, "sender", 3, "3").data}));
}

TEST_P(erasing, the_pages_of_records_have_each_record_with_a_text) {
  side s(broker());
  const std::string id = fresh_id();
  must_do(s, &core::parts::result_store::keep_results, {core::record_chunk(id, 1, 1, "{}\n[\"Needle" + id + "\"]\n")});
  int times_found = 0;
  for (std::optional<std::string> cursor = ""; cursor;) {
    auto [then, answered] = s.once<core::record_page, maybe_failure>("read_records");
    s.transport().results()->read_records("needle" + id, *cursor, std::move(then));
    const auto [page, why] = answered.get();
    ASSERT_FALSE(why) << why->text;
    for (const core::record_page::entry& each : page.entries) times_found += each.message_id == id ? 1 : 0;
    cursor = page.next;
  }
  EXPECT_EQ(times_found, 1);
}

INSTANTIATE_TEST_SUITE_P(transports, finding, testing::Values(memory_kind(), sqlite_kind(), postgresql_kind()),
                         [](const testing::TestParamInfo<kind>& of) { return of.param.name; });
INSTANTIATE_TEST_SUITE_P(transports, erasing,
                         testing::Values(memory_kind(), sqlite_kind(), postgresql_kind(), rabbitmq_with_sqlite_kind(),
                                         rabbitmq_with_redis_kind()),
                         [](const testing::TestParamInfo<kind>& of) { return of.param.name; });

}  // namespace
}  // namespace leveret::conformance::finding_tests
