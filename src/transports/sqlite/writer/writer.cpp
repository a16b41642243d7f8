#include "transports/sqlite/writer/writer.hpp"

#include <algorithm>

#include "base/faults.hpp"
#include "base/signals_blocked.hpp"
#include "base/system.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::chrono::milliseconds kTick{250};
constexpr std::chrono::milliseconds kLastTry{250};  // for returning leases at the end, even after the deadline
constexpr std::chrono::microseconds kLinger{60};
const bool kMayLinger = std::thread::hardware_concurrency() > 1;

}  // namespace

writer::writer(const location& at, loop& l, const transport_limits& lim)
    : limits_(lim), file_(at, l, lim), random_(lim.seed != 0 ? lim.seed : std::random_device()()) {
  const signals_blocked blocked;
  thread_ = std::thread([this] { run(); });
}

writer::~writer() { close(file_.events.now()); }

bool writer::hand_in(operation& op) {
  const std::size_t waiting = inbox_.add(std::move(op));
  // The first operation rings for all.
  if (waiting == 1 && lender_.load(std::memory_order_relaxed) != std::this_thread::get_id()) file_.here.ring_self();
  return waiting > 0;
}

void writer::lend_thread(const std::function<void()>& hand_over) {
  std::unique_lock in_round(round_mutex_, std::defer_lock);
  if (file_.events.on_loop() || thread_wants_round_ || !in_round.try_lock() || !writes_.only_publishes()) {
    if (in_round.owns_lock()) in_round.unlock();
    hand_over();
    return;
  }
  // The thread does whatever is left, also after an exception.
  struct hand_back {
    writer& w;
    ~hand_back() {
      w.lender_ = std::thread::id();
      const bool more = !w.writes_.only_publishes() || !w.writes_.idle() || w.closed() || !w.inbox_.empty();
      if (more) w.file_.here.ring_self();
    }
  };
  const hand_back at_end{*this};
  lender_ = std::this_thread::get_id();
  hand_over();
  lender_ = std::thread::id();
  if (inbox_.empty()) return;
  const signals_blocked blocked;  // as in the thread: no signal handler may run during a commit
  const inside_sqlite inside;
  round(true);
  writes_.take_published();  // the thread need not linger for this sender
}

void writer::close(loop::clock::time_point deadline) {
  inbox_.close(deadline);
  file_.here.ring_self();
  const std::lock_guard lock(join_mutex_);
  if (thread_.joinable()) thread_.join();
}

void writer::run() {
  os::name_thread("leveret-sqlite");
  std::unique_lock in_round(round_mutex_);
  const inside_sqlite inside;
  while (true) {
    const std::uint32_t seen = file_.here.word();
    const bool worked = round();
    if (closed() && inbox_.empty() && (writes_.idle() || ending())) break;
    // After a transaction there may be more to do immediately, because leasing and purging work in steps.
    if (!worked) sleep(seen, in_round);
  }
  finish();
}

bool writer::round(bool is_lent) {
  faults::hit(faults::point::round);
  writes_.take_rings();
  take_inbox();
  try {
    tick();
  } catch (const database_error& e) {
    file_.status.fail(e);
  }
  const bool worked = writes_.run(is_lent);
  serve_others();
  watchers_.serve_cancelled();
  held_.deliver();
  watchers_.serve_results();
  file_.out.flush();
  return worked;
}

void writer::while_locked() {
  take_inbox();
  serve_others();
  watchers_.serve_results();
}

void writer::take_inbox() {
  for (operation& op : inbox_.take()) {
    if (auto* write = std::get_if<write_op>(&op)) {
      writes_.add(std::move(*write));
      continue;
    }
    auto& other = std::get<other_op>(op);
    // Served first, because they may reduce the free space in this round.
    if (auto* resize = std::get_if<resize_op>(&other)) {
      serve(*resize);
    } else if (auto* unsubscribe = std::get_if<unsubscribe_op>(&other)) {
      serve(*unsubscribe);
    } else {
      if (!std::holds_alternative<subscribe_op>(other)) writes_.note_read();
      others_.push_back(std::move(other));
    }
  }
}

void writer::tick() {
  const steady::time_point now = steady::now();
  if (now < next_tick_) return;
  // With jitter, so that the processes of a file do not look at the same time.
  next_tick_ = now + kTick - std::chrono::milliseconds(random_() % 51);
  file_.here.beat();
  file_.offered.close_file();
  file_.check_identity();
  if (file_.here.lost() && file_.here.rebind()) {
    owner_.note_new_seat();
    update_interest();
  }
  subs_.note_rings(kAllInterests);
  watchers_.note_rings(kAllInterests);
  subs_.share_out();
  roles_.give_up_unasked();
  if (subs_.active() > 0 || held_.size() > 0 || watchers_.is_of_worker()) {  // its queues may all be paused
    if (owner_.find_removal()) held_.lose_everything();
    owner_.look_at_others();
  }
  writes_.tick(now);
}

void writer::sleep(std::uint32_t seen, std::unique_lock<std::mutex>& in_round) {
  const steady::time_point now = steady::now();
  std::chrono::nanoseconds time = std::min(next_tick_, writes_.acks_due()) - now;
  if (const auto first_due = subs_.first_due()) {
    // Limited in milliseconds, because a distant time does not fit into nanoseconds.
    const std::chrono::milliseconds due(*first_due - file_.events.wall());
    time = std::min<std::chrono::nanoseconds>(time, std::clamp(due, std::chrono::milliseconds(0), kTick));
  }
  if (file_.status.is_paused()) time = std::max<std::chrono::nanoseconds>(time, std::chrono::milliseconds(1));
  if (time.count() <= 0) {
    const outside_sqlite let_forks_through;
    return;
  }
  const bool linger = writes_.take_published() && kMayLinger;
  const outside_sqlite outside;
  in_round.unlock();
  // A program that sends one job after another has the next one ready before this thread could fall asleep and wake up.
  if (!linger || !file_.here.linger(seen, std::min<std::chrono::nanoseconds>(time, kLinger)))
    file_.here.wait(seen, time);
  thread_wants_round_ = true;
  in_round.lock();
  thread_wants_round_ = false;
}

void writer::serve_others() {
  for (other_op& op : std::exchange(others_, {})) {
    try {
      std::visit([this](auto& one) { serve(one); }, op);
    } catch (const database_error& e) {
      file_.status.fail(e);
      file_.out.post(why_refused(op, file_.status.describe(e, "look into the file")));
    }
  }
}

void writer::serve(subscribe_op& op) {
  if (!subs_.subscribe(op)) return;
  update_interest();
  // Leases of other transports may be waiting for a check. With subscriptions, each tick makes it.
  if (subs_.active() == 1) next_tick_ = {};
}

std::vector<other_op>::iterator writer::find_unserved(subscription_id id) {
  return std::find_if(others_.begin(), others_.end(), [id](const other_op& other) {
    const auto* subscribe = std::get_if<subscribe_op>(&other);
    return subscribe != nullptr && subscribe->id == id;
  });
}

void writer::serve(resize_op& op) {
  if (subs_.resize(op.id, op.w)) return;
  if (const auto found = find_unserved(op.id); found != others_.end()) std::get<subscribe_op>(*found).w = op.w;
}

void writer::serve(unsubscribe_op& op) {
  subs_.unsubscribe(op.id);
  update_interest();
  if (const auto found = find_unserved(op.id); found != others_.end()) others_.erase(found);
  file_.out.post_done(std::move(op.then));
}

void writer::serve(watch_op& op) {
  watchers_.watch(op);
  update_interest();
  file_.out.post_done(std::move(op.then));
}

void writer::serve(unwatch_op& op) {
  watchers_.unwatch(op.reply);
  update_interest();
  file_.out.post_done(std::move(op.then));
}

void writer::serve(watch_cancelled_op& op) {
  watchers_.watch_cancelled(op);
  update_interest();
  watchers_.serve_cancelled();
  file_.out.post_done(std::move(op.then));
}

void writer::serve(look_op& op) {
  const snapshot reading(file_.db);
  op.run(file_.db, file_.here, file_.events.wall());
  file_.out.post_done(std::move(op.then));
}

// The inbox is closed and empty by now.
void writer::finish() {
  writes_.refuse_all(closed_failure("finish what was begun", file_.at.path));
  if (owner_.key() != 0) return_deliveries();
  subs_.close();
  watchers_.close();
  file_.status.set(health_state::closed, "closed");
  file_.out.flush();
  complete_file();
  file_.db.close();
}

// Counts no crash. If even this fails, other transports see the end of this one by its lock, and count a crash.
void writer::return_deliveries() {
  const steady::time_point give_up = steady::now() + kLastTry;
  try {
    {
      const outside_sqlite outside;
      file_.here.take_turn(kLastTry);
    }
    while (!file_.db.begin(false)) {
      if (steady::now() >= give_up && ending()) return file_.here.end_turn();
      const outside_sqlite outside;
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    file_.here.note_writer();
    file_.db.remove_owner(owner_.key(), false);
    file_.db.commit();
    file_.here.ring(file_.db.take_rings());
  } catch (const database_error&) {
    file_.db.rollback();
  }
  file_.here.end_turn();
}

// People copy only the database file when no program runs. So the last transport that closes moves everything into it.
void writer::complete_file() {
  if (!file_.here.retire()) return;
  file_.offered.remove_file();
  if (ending() && file_.db.has_long_log()) return;
  const steady::time_point give_up = steady::now() + kLastTry;
  while (!file_.db.empty_log()) {
    if (steady::now() >= give_up) {
      file_.db
          .try_checkpoint();  // if all readers use the latest state, everything can be copied, although the log stays
      return;
    }
    const outside_sqlite outside;
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
}

}  // namespace leveret::core::sqlite
