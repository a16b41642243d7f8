// Queues of high and low priority: how a worker finds them, and what it starts first.
#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <mutex>
#include <string>

#include "message/queue_names.hpp"
#include "sending/client.hpp"
#include "worker/worker.hpp"

namespace leveret::core::priorities_test {
namespace {

constexpr std::chrono::seconds kPatience{60};

class no_log final : public log_sink {
 public:
  void log(leveret_log_level, std::string_view, std::string_view, std::string_view) override {}
};

/// Jobs of the tasks h, n and l note their letter; "hold" waits until it is let go.
struct priorities : testing::Test {
  priorities() {
    const auto add = [this](const char* name, leveret_outcome (*call)(void*, leveret_call*), void* state) {
      leveret_task task{};
      task.size = sizeof task;
      task.name = {name, std::char_traits<char>::length(name)};
      task.state = state;
      task.max_retries = -1;
      task.call = call;
      EXPECT_EQ(tasks.add(task, "test"), "");
    };
    static constexpr const char* kNames[] = {"h", "n", "l"};
    for (std::size_t i = 0; i < 3; ++i) {
      notes[i] = {this, *kNames[i]};
      add(
          kNames[i],
          [](void* state, leveret_call*) {
            const auto* const n = static_cast<note*>(state);
            const std::lock_guard lock(n->of->mutex);
            n->of->started += n->letter;
            n->of->changed.notify_all();
            return LEVERET_SUCCEEDED;
          },
          &notes[i]);
    }
    add(
        "hold",
        [](void* state, leveret_call*) {
          auto* const self = static_cast<priorities*>(state);
          std::unique_lock lock(self->mutex);
          self->started += 'w';
          self->changed.notify_all();
          self->changed.wait_for(lock, kPatience, [self] { return self->open; });
          return LEVERET_SUCCEEDED;
        },
        this);
    add(
        "send",
        [](void* state, leveret_call*) {
          static_cast<priorities*>(state)->send("work.priority.low", "l");
          return LEVERET_SUCCEEDED;
        },
        this);
    options.url = url;
    options.queues = {"work"};
    options.threads = 1;
  }

  void send(const std::string& queue, const std::string& task, std::uint32_t jobs = 1) {
    std::string lines;
    for (std::uint32_t i = 0; i < jobs; ++i) lines += R"({"task":")" + task + "\",\"retry_count\":0}\n";
    (void)sender.publish({queue, 0, 0, false}, lines, jobs);
  }
  /// One message: its first job waits until it is let go.
  void send_behind_hold(std::uint32_t jobs) {
    std::string lines = "{\"task\":\"hold\",\"retry_count\":0}\n";
    for (std::uint32_t i = 0; i < jobs; ++i) lines += "{\"task\":\"n\",\"retry_count\":0}\n";
    (void)sender.publish({"work", 0, 0, false}, lines, jobs + 1);
  }
  void wait_started(std::size_t jobs) {
    std::unique_lock lock(mutex);
    EXPECT_TRUE(changed.wait_for(lock, kPatience, [&] { return started.size() >= jobs; })) << started;
  }
  void release() {
    const std::lock_guard lock(mutex);
    open = true;
    changed.notify_all();
  }
  /// Until the worker has the messages of a queue: the broker has given them out, and the worker's loop has turned.
  void wait_taken(const worker& by, const std::string& queue) {
    const auto until = std::chrono::steady_clock::now() + kPatience;
    while (sender.stats(queue).front().ready > 0 && std::chrono::steady_clock::now() < until) {
    }
    EXPECT_EQ(sender.stats(queue).front().ready, 0u) << queue;
    EXPECT_TRUE(by.look(kPatience).live);
  }

  struct note {
    priorities* of = nullptr;
    char letter = 0;
  };
  const std::string url = std::string("memory://") + testing::UnitTest::GetInstance()->current_test_info()->name();
  client sender{url};
  no_log log;
  note notes[3];
  registry tasks;
  worker_options options;
  std::mutex mutex;
  std::condition_variable changed;
  std::string started;
  bool open = false;
};

TEST_F(priorities, a_high_job_overtakes_the_rest_of_a_long_message_and_what_was_taken_ahead) {
  worker w(options, tasks, log);
  w.start();
  send_behind_hold(1000);
  wait_started(1);
  for (int i = 0; i < 20; ++i) send("work", "n");
  send("work.priority.high", "h");
  wait_taken(w, "work.priority.high");
  release();
  wait_started(1022);
  EXPECT_LE(started.find('h'), 2u) << started.substr(0, 50);
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 1022u);
}

TEST_F(priorities, a_flood_of_one_priority_leaves_one_start_in_ten_to_each_other) {
  worker w(options, tasks, log);
  w.start();
  send_behind_hold(1000);
  wait_started(1);
  send("work.priority.high", "h", 1000);
  send("work.priority.low", "l", 1000);
  for (const char* const queue : {"work.priority.high", "work.priority.low"}) wait_taken(w, queue);
  release();
  wait_started(3001);
  std::string tens = "w";
  while (tens.size() <= 1000 * 10 / 8) tens += "hhhhnhhhhl";
  EXPECT_EQ(started.substr(0, tens.size()), tens);
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 3001u);
}

// Else a thread that becomes free would find only jobs of other priorities.
TEST_F(priorities, the_next_urgent_message_is_taken_while_all_threads_run_urgent_jobs) {
  worker w(options, tasks, log);
  w.start();
  send("work.priority.high", "hold");
  wait_started(1);
  send("work", "n");
  send("work.priority.high", "h");
  wait_taken(w, "work.priority.high");
  release();
  wait_started(3);
  EXPECT_EQ(started, "whn");
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 3u);
}

TEST_F(priorities, a_burst_ends_after_the_jobs_of_a_priority_that_nobody_had_used_before) {
  send("work", "send");
  options.burst = true;
  worker w(options, tasks, log);
  w.start();
  EXPECT_TRUE(w.wait_finished(std::chrono::steady_clock::now() + kPatience));
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 2u);
  EXPECT_EQ(started, "l");
}

TEST_F(priorities, queues_that_go_first_are_consumed_whatever_queues_are_named) {
  options.first_queues = {"notices"};
  worker w(options, tasks, log);
  w.start();
  send("work", "hold");
  wait_started(1);
  send("work", "n", 100);
  send("notices", "h");
  wait_taken(w, "notices");
  release();
  wait_started(102);
  EXPECT_LE(started.find('h'), 2u) << started;
  EXPECT_EQ(w.options().queues, std::vector<std::string>{"work"});
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 102u);
}

TEST(priority_names, belong_to_their_queue) {
  EXPECT_EQ(priority_queue("mail", "high"), "mail.priority.high");
  EXPECT_EQ(priority_queue("mail", "normal"), "mail");
  EXPECT_EQ(priority_queue("mail.priority.high", "low"), "mail.priority.low");
  EXPECT_EQ(base_queue("mail.priority.low"), "mail");
  EXPECT_EQ(dead_queue("mail.priority.high"), "mail.dead");
  EXPECT_EQ(retry_queue("mail.priority.high"), "mail.priority.high");
  EXPECT_EQ(priority_of("mail.priority.high"), job_priority::high);
  EXPECT_EQ(priority_of("mail"), job_priority::normal);
  EXPECT_THROW((void)priority_queue("mail", "urgent"), std::invalid_argument);
  EXPECT_THROW((void)priority_queue(ordered_queue("mail", 3), "high"), std::invalid_argument);
  EXPECT_THROW((void)priority_queue(std::string(120, 'q'), "high"), std::invalid_argument);
}

}  // namespace
}  // namespace leveret::core::priorities_test
