"""Faults for `make mutants`: what each replaces, and the test that must find it."""

from __future__ import annotations

from typing import NamedTuple

__all__ = ["MUTANTS", "Mutant", "RuleMutant"]


class Mutant(NamedTuple):
    """A fault in one file."""

    name: str
    file: str
    old: str
    """What is replaced; once in the file."""
    new: str
    program: str
    """The test program."""
    tests: str = "*"
    """Of its tests, as gtest filters them."""
    also: tuple[str, ...] = ()
    """Programs that the test starts."""


class RuleMutant(NamedTuple):
    """A fault in one file that the model test must report as a breach of one rule of docs/production/guarantees.md."""

    name: str
    file: str
    old: str
    new: str
    rule: int
    needs_faults: bool = False
    """Whether only days with faults can show it."""
    action: str = ""
    """What each day must have, from the tables of tests/faults/actions.py."""


MUTANTS = (
    Mutant(
        "settled before its jobs ran",
        "src/worker/tracker.cpp",
        "  const bool once = starts_once(d.msg);\n",
        "  pending_settlement early;\n"
        "  early.queue = &queue;\n"
        "  early.plan.what.token = token;\n"
        "  settler_.settle(std::move(early));\n"
        "  const bool once = starts_once(d.msg);\n",
        "simulation_test",
    ),
    Mutant(
        "dropped when it crashed",
        "src/worker/tracker.cpp",
        "settler_.move_on(queue, d, plan_move(d, suspects, singles, c_.events.wall(), c_.random, c_.returner));",
        "drop_copy(queue, d, {});",
        "simulation_test",
    ),
    Mutant(
        "duplicates told by ids merely seen",
        "src/worker/tracker.cpp",
        "  if (d.was_returned()) sharing_.on_unclean_end(queue);\n",
        "  settled_ids_.add(d.msg.id, same_as(queue, d));\n",
        "simulation_test",
    ),
    Mutant(
        "retries forgotten",
        "src/settling/settling.cpp",
        "        add_again(by_backoff.try_emplace(backoff_group_of(line, settings), none)"
        ".first->second, m, line.text);\n",
        "",
        "simulation_test",
    ),
    Mutant(
        "dead job not stored",
        "src/settling/settling.cpp",
        "        keep_dead(plan, m, line.id, line.task, std::move(line.text), now);\n",
        "",
        "worker_test",
        "*retries*",
    ),
    Mutant(
        "nobody hears of jobs that crashed",
        "src/settling/settling.cpp",
        "  plan.ended.add(m, ended);\n",
        "",
        "ended_jobs_test",
    ),
    Mutant(
        "results dropped at settling",
        "src/settling/settling.cpp",
        "  if (w.wants_results()) add_taken(ended.results, w.take_results());\n",
        "  (void)w.take_results();\n",
        "worker_test",
        "*every_job*",
    ),
    Mutant(
        "unstarted lines forgotten",
        "src/settling/settling.cpp",
        "  if (w.unstarted().empty()) return;\n  const message& m = w.what().msg;\n  packer rest",
        "  if (w.lines() > 0) return;\n  const message& m = w.what().msg;\n  packer rest",
        "simulation_test",
    ),
    Mutant(
        "retry counter not raised",
        "src/handlers/running_attempt.cpp",
        "  retry.next_retry_count = retry_count + (charged ? 1 : 0);\n",
        "  retry.next_retry_count = retry_count;\n",
        "worker_test",
        "*retries*",
    ),
    Mutant(
        "last line of a batch not run",
        "src/pools/thread_work.cpp",
        "  const bool taken = line < lines();\n",
        "  if (line + 1 == lines() && line > 0) s.ended++;\n  const bool taken = line + (line > 0) < lines();\n",
        "worker_test",
        "*every_job*",
    ),
    Mutant(
        "who is woken wakes nobody else",
        "src/pools/child.cpp",
        "  woken = false;\n  os::futex_wake(state_.lane(lane_).bell, 1);\n}",
        "  woken = false;\n}",
        "processes_test",
        also=("pool_child",),
    ),
    Mutant(
        "a child takes another message for the one it found",
        "src/pools/child.cpp",
        "    const std::uint64_t at = entry.block.load(std::memory_order_acquire);\n"
        "    faults::hit(faults::point::in_block);\n"
        "    bool all = true;\n"
        "    if (key != 0 && entry.key.load(std::memory_order_seq_cst) == key) {\n",
        "    const bool is_there = key != 0 && entry.key.load(std::memory_order_seq_cst) == key;\n"
        "    faults::hit(faults::point::in_block);\n"
        "    const std::uint64_t at = entry.block.load(std::memory_order_acquire);\n"
        "    bool all = true;\n"
        "    if (is_there) {\n",
        "processes_test",
        "*mistakes_none_for_another*",
        also=("pool_child",),
    ),
    Mutant(
        "last message of a send_many not sent",
        "src/sending/window_publisher.cpp",
        "    if (jobs_ > 0) send();\n    std::unique_lock",
        "    if (jobs_ > 1000000) send();\n    std::unique_lock",
        "producer_test",
        "*many_jobs*",
    ),
    Mutant(
        "ids of shared messages off by one",
        "src/sending/coalescer.cpp",
        "then(message, ++line, outcome);",
        "then(message, line++, outcome);",
        "producer_test",
        "*threads_send*",
    ),
    Mutant(
        "a thread that was woken for its answer does not wake the next",
        "src/sending/staggered_wakeup.cpp",
        "    if (!next_.empty()) behind = take_next();\n",
        "",
        "staggered_wakeup_test",
    ),
    Mutant(
        "a thread that is woken and does not run holds up all behind it",
        "src/sending/staggered_wakeup.cpp",
        "      while (!next_.empty()) late.push_back(take_next());\n",
        "",
        "staggered_wakeup_test",
    ),
    Mutant(
        "a shared message leaves although its senders still come",
        "src/sending/coalescer.cpp",
        "  if (box.holding) box.came = loop_.now();\n",
        "",
        "coalescer_test",
    ),
    Mutant(
        "a hold that waits for a later timer of an earlier one",
        "src/sending/coalescer.cpp",
        "box.looks_at > end) look",
        "box.looks_at == loop::clock::time_point::max()) look",
        "coalescer_test",
    ),
    Mutant(
        "a full message of an ordered queue held for senders",
        "src/sending/coalescer.cpp",
        " && !has_full(box)) {",
        ") {",
        "coalescer_test",
    ),
    Mutant(
        "strangers that come make a hold longer",
        "src/sending/coalescer.cpp",
        "      here.same_again = false;\n",
        "      here.same_again = true;\n",
        "coalescer_test",
    ),
    Mutant(
        "moderation although the broker waits for acknowledgements",
        "src/transports/rabbitmq/consuming/moderation.hpp",
        "unsettled <= prefetch / 2;",
        "unsettled <= prefetch;",
        "rabbitmq_parts_test",
    ),
    Mutant(
        "a timer made on a lent loop noticed when the loop wakes by itself",
        "src/base/thread_loop.cpp",
        " || next_timer() < sleeps_until_",
        "",
        "loop_test",
    ),
    Mutant(
        "a moderated reactor looks at its sockets",
        "src/net/reactor.cpp",
        "  if (moderated_.count() == 0) return false;",
        "  if (moderated_.count() >= 0) return false;",
        "reactor_test",
    ),
    Mutant(
        "lines of a dead child forgotten",
        "src/pools/process_ends.cpp",
        "          again.which.push_back(block.view.index(line));\n",
        "",
        "failpoints_test",
        "*in_take*sqlite*",
        ("failpoint_worker",),
    ),
    Mutant(
        "SQLite: fencing ignored",
        "src/transports/sqlite/store/store.cpp",
        "  if (drop_lease_.run(owner, l.msg, l.number) == 0) return false;\n  drop_body_",
        "  drop_lease_.run(owner, l.msg, l.number);\n  drop_body_",
        "sqlite_test",
        "*fenced*",
    ),
    Mutant(
        "SQLite: a lease never expires",
        "src/transports/sqlite/writer/observer.cpp",
        "how == life::dead || s.lasted() >= patience(row, how, db)",
        "how == life::dead",
        "sqlite_processes_test",
    ),
    Mutant(
        "SQLite: queue order swapped",
        "src/transports/sqlite/file/schema.hpp",
        "FROM ready WHERE queue = ?1 ORDER BY seq LIMIT ?2",
        "FROM ready WHERE queue = ?1 ORDER BY seq DESC LIMIT ?2",
        "conformance_test",
        "*/sqlite",
    ),
    Mutant(
        "SQLite: a release is charged",
        "src/transports/sqlite/writer/deliveries.cpp",
        "file_.db.give_back(owner_.key(), current_lease(token), false);",
        "file_.db.give_back(owner_.key(), current_lease(token), true);",
        "conformance_test",
        "*/sqlite",
    ),
    Mutant(
        "SQLite: results in no transaction",
        "src/transports/sqlite/writer/calls.cpp",
        "  for (const result_chunk& r : s.results) db.add_result(r, now);\n",
        "",
        "conformance_test",
        "*/sqlite",
    ),
    Mutant(
        "RabbitMQ: published without mandatory",
        "src/transports/rabbitmq/amqp/wire.cpp",
        "  *at++ = static_cast<char>(is_mandatory);\n  *at++ = kFrameEnd;\n  frame_head(at, AMQP_FRAME_HEADER",
        "  *at++ = static_cast<char>(is_mandatory && false);\n  *at++ = kFrameEnd;\n  frame_head(at, AMQP_FRAME_HEADER",
        "conformance_test",
        "*unknown_queue*/rabbitmq:*no_such*/rabbitmq:*publish*/rabbitmq",
    ),
    Mutant(
        "RabbitMQ: confirm taken for granted",
        "src/transports/rabbitmq/publishing/publisher.cpp",
        "    next.sent = true;\n",
        "    next.sent = true;\n"
        "    publish_end granted;\n"
        "    granted.outcome.status = publish_status::accepted;\n"
        "    next.group->end(next.index, std::move(granted));\n",
        "rabbitmq_test",
    ),
    Mutant(
        "RabbitMQ: a nack taken for a confirm",
        "src/transports/rabbitmq/publishing/publisher.cpp",
        "  if (!acked) {\n",
        "  if (!acked && message.index > 1'000'000) {\n",
        "rabbitmq_test",
    ),
    Mutant(
        "RabbitMQ: acknowledged before what takes its place is confirmed",
        "src/transports/rabbitmq/publishing/sender.cpp",
        "  send(s.publish, group, 0, true);\n  std::vector<outgoing> now = one->others;",
        "  if (one->final) consumers_.finish(one->token, [](bool) {});\n"
        "  send(s.publish, group, 0, true);\n  std::vector<outgoing> now = one->others;",
        "rabbitmq_test",
    ),
    Mutant(
        "RabbitMQ: what was not confirmed is not sent again",
        "src/transports/rabbitmq/publishing/publisher.cpp",
        "    if (s->open && !s->message.group->ended(s->message.index)) ready_.push_front(std::move(s->message));\n",
        "",
        "rabbitmq_test",
    ),
    Mutant(
        "signatures: a message moved to another queue taken for good",
        "src/transports/signing.cpp",
        "  append_field(head, base_queue(m.queue));\n",
        "",
        "signing_test",
    ),
    Mutant(
        "two messages of an ordered queue out at once",
        "src/transports/memory/broker.cpp",
        "(!ordered || q.running == 0)",
        "(!ordered || q.running < 2)",
        "simulation_test",
    ),
    Mutant(
        "the rest of an ordered message put behind others",
        "src/worker/tracker.cpp",
        "found->second.queue->ordered && !none_ran",
        "w->lines() == 0 && !none_ran",
        "simulation_test",
    ),
    Mutant(
        "two messages of an ordered queue unanswered at once",
        "src/sending/coalescer.cpp",
        "if (box.ordered && box.on_their_way > 0) return;",
        "if (box.ordered && box.on_their_way > 1) return;",
        "coalescer_test",
    ),
    Mutant(
        "SQLite: an ordered queue claimed while a message of it is out",
        "src/transports/sqlite/store/store.cpp",
        "  if (ordered_.count(queue) == 0) return false;\n",
        "  if (ordered_.count(queue) < 2) return false;\n",
        "conformance_test",
        "*ordered*/sqlite",
    ),
    Mutant(
        "RabbitMQ: who leaves an ordered queue acknowledges before the cancel",
        "src/transports/rabbitmq/consuming/consumer_channel.cpp",
        "  is_.cancelling = true;\n  send_cancel(",
        "  acks_.flush();\n  is_.cancelling = true;\n  send_cancel(",
        "conformance_test",
        "*ordered*/rabbitmq",
    ),
    Mutant(
        "a key that a job holds given to another",
        "src/transports/sqlite/store/store_claims.cpp",
        "if (job == c->job && !has_chosen_id(m)) return std::nullopt;",
        "return std::nullopt;",
        "conformance_test",
        "*claims*/sqlite:*claim*/sqlite:*key*/sqlite",
    ),
    Mutant(
        "a job that is unique until its start keeps its key",
        "src/worker/starting/claimed_work.cpp",
        "  release_key_([at = weak_from_this()](key_answer answer) {\n"
        "    if (const auto self = at.lock()) self->on_answer(answer);\n"
        "  });",
        "  on_answer(key_answer::start);",
        "producer_keys_test",
    ),
    Mutant(
        "a key taken over from a sender that lives",
        "src/transports/with_store/store_claims.cpp",
        "  if (now - a->since >= lease_) {\n    take_over",
        "  if (now >= a->since) {\n    take_over",
        "conformance_test",
        "*store_claims*",
    ),
    Mutant(
        "a plain line's task taken from the line before",
        "src/codec/plain.cpp",
        "  return differences == 0;\n",
        "  return true;\n",
        "codec_test",
    ),
    Mutant(
        "SQLite: what a sender's thread was lent for is left undone",
        "src/transports/sqlite/writer/writer.cpp",
        "  if (inbox_.empty()) return;\n  const signals_blocked",
        "  return;\n  const signals_blocked",
        "sqlite_lending_test",
    ),
    Mutant(
        "shards that were there before a worker are not looked for",
        "src/worker/intake/consumed_queues.cpp",
        "queue.may_have_shards() ? find_shards(queue, 1, go_on) : std::function<void()>(go_on)();",
        "const std::function<void()> at_once = go_on;\n    at_once();",
        "shards_test",
    ),
    Mutant(
        "shards that messages speak of are not heard of",
        "src/worker/tracker.cpp",
        "    queues_.hear_of_shards(queue, d.msg);\n",
        "",
        "shards_test",
    ),
    Mutant(
        "a sender's first message goes where no worker may look",
        "src/message/shards.cpp",
        "std::uint32_t chosen = q.next % shards;",
        "std::uint32_t chosen = (q.next + 1) % shards;",
        "shards_test",
    ),
    Mutant(
        "a shard without a leader takes all that a sender may have unanswered",
        "src/message/shards.cpp",
        "    if (q.unanswered[other] < q.unanswered[chosen]) chosen = other;\n",
        "    if (q.unanswered[other] > 99) chosen = other;\n",
        "shards_test",
    ),
    Mutant(
        "jobs that returned nothing are counted short",
        "src/pools/result_collector.cpp",
        "append_nothings(out, line_at(begin), many);",
        "append_nothings(out, line_at(begin), many - 1);",
        "result_collector_test",
    ),
    RuleMutant(
        "rule 1: a job gets a retry too many",
        "python/leveret/_options/options.py",
        '("max_retries", _count)',
        '("max_retries", lambda value, name: _count(value, name) + 1)',
        rule=1,
    ),
    RuleMutant(
        "rule 1: an action changes each job that may match",
        "python/leveret/_admin/jobs/job_filter.py",
        "if self.is_picked or not is_named(self.contains):",
        "if self.is_picked or is_named(self.contains) or not self.ids:",
        rule=1,
        action="cancel a tenant",
    ),
    RuleMutant(
        "rule 2: no checkpoints",
        "src/worker/recovery/checkpoints.cpp",
        "if (!std::exchange(ticking_, true))",
        "if (std::exchange(ticking_, false))",
        rule=2,
        needs_faults=True,
    ),
    RuleMutant(
        "rule 3: jobs stay in their message when their results are stored",
        "src/transports/sqlite/store/store.cpp",
        "bool store::replace(owner_key owner, lease& l, const message& m, bool gives_up_place) {\n",
        "bool store::replace(owner_key owner, lease& l, const message& m, bool gives_up_place) {\n"
        "  if (std::int64_t{m.jobs} < l.jobs) return holds(owner, l);\n",
        rule=3,
        needs_faults=True,
    ),
    RuleMutant(
        "rule 4: the mark of a begin is not stored",
        "src/transports/sqlite/store/store.cpp",
        "bool store::replace(owner_key owner, lease& l, const message& m, bool gives_up_place) {\n",
        "bool store::replace(owner_key owner, lease& l, const message& m, bool gives_up_place) {\n"
        "  if (std::int64_t{m.jobs} == l.jobs) return holds(owner, l);\n",
        rule=4,
        needs_faults=True,
    ),
    RuleMutant(
        "rule 5: a sender calls each job without a result queued",
        "python/leveret/_jobs/outcomes.py",
        "self.connection.client().look_up(self.job_id(message, line)).state if row is None",
        '"queued" if row is None',
        rule=5,
    ),
    RuleMutant(
        "rule 6: queued messages are counted as jobs",
        "src/transports/sqlite/store/store_records.cpp",
        "s.ready_jobs = static_cast<std::uint64_t>(r.count(3));",
        "s.ready_jobs = s.ready;",
        rule=6,
        action="look",
    ),
    RuleMutant(
        "rule 7: a told value does not wake its job",
        "python/leveret/_workflows/waits.py",
        "steps.run.waiting(why, until, gate, keys=(first, behind))",
        "steps.run.waiting(why, until)",
        rule=7,
    ),
    RuleMutant(
        "rule 8: a kept step runs again",
        "python/leveret/_workflows/step_functions.py",
        "_codec(steps, name, function)\n    if stored is not None:",
        "_codec(steps, name, function)\n    if False:",
        rule=8,
    ),
    RuleMutant(
        "rule 9: a busy worker offers its prefetched jobs to no other",
        "src/worker/intake/sharing.cpp",
        "  offer_some(waiting);\n",
        "  offer_some({});\n",
        rule=9,
        action="a long job",
    ),
    RuleMutant(
        "rule 10: a retry gives up its turn",
        "src/worker/limits/limits.cpp",
        "if (is_turn_gate(gate) || (task != nullptr",
        "if (gate.empty() || (task != nullptr",
        rule=10,
        action="a chat",
    ),
    RuleMutant(
        "rule 11: a raised number lets no job out",
        "python/leveret/_admin/limits/numbers.py",
        "client.apply_numbers([_core.gate_of_key(limit, text)])",
        "pass",
        rule=11,
        action="change a plan",
    ),
    RuleMutant(
        "rule 11: a lowered number is ignored",
        "src/gates/permits.cpp",
        "most = most_of(t, g);",
        "most = std::max<std::int64_t>(most_of(t, g), g.most);",
        rule=11,
        action="line up",
    ),
    RuleMutant(
        "rule 11: a job is parked without its priority",
        "src/worker/limits/next_permit.cpp",
        "wait_{1, priority_of(base_.origin),",
        "wait_{1, job_priority::normal,",
        rule=11,
        action="line up",
    ),
)
