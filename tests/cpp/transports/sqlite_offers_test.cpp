// Processes that share commits: each message is stored once and whole, whichever of them is stopped or killed.
#include <gtest/gtest.h>
#include <signal.h>

#include <chrono>
#include <deque>
#include <filesystem>
#include <fstream>
#include <future>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <tuple>
#include <vector>

#include "cpp/support/disk_tap.hpp"
#include "cpp/support/folder.hpp"
#include "cpp/support/power_cut.hpp"
#include "cpp/support/puppet.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/bell_layout.hpp"
#include "transports/sqlite/file/offers.hpp"

namespace leveret::core::sqlite_offers_test {
namespace {

using sqlite::offer_fate;
using test::disk_tap;
using test::folder;
using test::make_message;
using test::puppet;
using test::session;
using test::subscription;

constexpr const char* kLongLease = "600000";

sqlite::file_identity identity_of(const std::string& path) {
  sqlite::file_identity found;
  EXPECT_TRUE(sqlite::identify(path, found));
  return found;
}

/// A party that does only what a test tells it to.
class party {
 public:
  explicit party(const std::string& path, const std::optional<sqlite::file_identity>& file = {})
      : seat_(path), offers_(seat_, path, file.value_or(identity_of(path))) {}

  /// Acts like a writer that waits for its turn, so that senders make offers. It never collects them.
  void promise_to_collect() { seat_.header().collector = std::uint64_t{seat_.take_ticket()} + 1; }
  void end_turn() { seat_.end_turn(); }
  /// Returns without waiting for the answer.
  bool offer(const message& m) {
    sqlite::turn_watch watch(seat_.header());
    return offers_.offer(m, watch, std::chrono::milliseconds(0));
  }
  sqlite::offers* operator->() { return &offers_; }

 private:
  sqlite::seat seat_;
  sqlite::offers offers_;
};

class sqlite_offers : public ::testing::Test {
 protected:
  sqlite_offers() { session_.declare("q"); }

  [[nodiscard]] std::string offers_file() const { return folder_.file() + "-bell-offers"; }

  /// A process that has offered a message and is stopped.
  template <class... T>
  puppet& stopped_sender(const T&... command) {
    puppet& sender = puppets_.emplace_back("after_offer:STOP");
    sender.ask("open", folder_.url(), kLongLease);
    party writer(folder_.file());
    writer.promise_to_collect();
    sender.tell(command...);
    sender.wait_stopped();
    writer.end_turn();
    return sender;
  }
  static std::string go_on(puppet& sender) {
    sender.signal(SIGCONT);
    return sender.answer();
  }
  bool offer(party& sender, const message& m) {
    party writer(folder_.file());
    writer.promise_to_collect();
    const bool offered = sender.offer(m);
    writer.end_turn();
    return offered;
  }
  /// Any transaction collects.
  void transact() { session_.declare("other"); }
  /// Takes and settles `count` messages. Returns their ids.
  std::multiset<std::string> consume(std::size_t count) {
    subscription consumer(session_, "q");
    std::multiset<std::string> ids;
    for (const delivery& d : consumer.next(count)) {
      ids.insert(d.msg.id);
      EXPECT_EQ(session_.settle(d).status, settle_status::settled);
    }
    consumer.unsubscribe();
    return ids;
  }
  std::uint64_t unfinished() {
    const queue_stats found = session_.queue("q");
    return found.ready + found.running.value_or(0);
  }

  folder folder_;
  session session_{folder_.url()};
  std::deque<puppet> puppets_;
};

TEST_F(sqlite_offers, one_commit_stores_the_messages_of_several_processes_although_they_are_stopped) {
  for (const char* id : {"a", "b", "c"}) stopped_sender("publish_id", "q", id);
  EXPECT_EQ(unfinished(), 0u);
  session_.must_publish({make_message("q", "x\n", "own")});
  EXPECT_EQ(unfinished(), 4u);
  EXPECT_EQ(consume(4), (std::multiset<std::string>{"a", "b", "c", "own"}));
  for (puppet& sender : puppets_) EXPECT_EQ(go_on(sender), "accepted");
  EXPECT_EQ(unfinished(), 0u) << "no sender stores its message again";
}

TEST_F(sqlite_offers, a_message_arrives_as_it_was_offered) {
  message sent = make_message("q", std::string("one\0two\nthree\n", 14), "id");
  sent.jobs = 2;
  sent.due = 17;
  sent.priority = 3;
  sent.reply = "reply";
  sent.headers = {{"name", "value"}, {"", ""}};
  party sender(folder_.file());
  ASSERT_TRUE(offer(sender, sent));
  subscription consumer(session_, "q");
  const message got = consumer.next().msg;
  EXPECT_EQ(sender->withdraw(), offer_fate::stored);
  EXPECT_EQ(std::tie(got.id, got.jobs, got.due, got.priority, got.reply),
            std::tie(sent.id, sent.jobs, sent.due, sent.priority, sent.reply));
  EXPECT_EQ(got.data.view(), sent.data.view());
  ASSERT_EQ(got.headers.size(), 2u);
  EXPECT_EQ(got.headers[0].name + "=" + got.headers[0].value, "name=value");
}

TEST_F(sqlite_offers, a_sender_that_stops_waiting_takes_back_only_a_message_that_no_writer_has_taken) {
  party sender(folder_.file());
  party writer(folder_.file());
  ASSERT_TRUE(offer(sender, make_message("q", "x\n", "open")));
  EXPECT_TRUE(sender->withdraw_unstored());
  EXPECT_TRUE(writer->collect().empty());

  ASSERT_TRUE(offer(sender, make_message("q", "x\n", "taken")));
  EXPECT_EQ(writer->collect().size(), 1u);
  EXPECT_FALSE(sender->withdraw_unstored());
  EXPECT_EQ(sender->withdraw(), offer_fate::unknown);

  ASSERT_TRUE(offer(sender, make_message("q", "x\n", "stored")));
  transact();
  EXPECT_FALSE(sender->withdraw_unstored());
  EXPECT_EQ(consume(1), std::multiset<std::string>{"stored"});
}

// Each case has its own file. The upkeep after an earlier case is a transaction, and could collect the offer.
class sqlite_offers_killed : public sqlite_offers, public ::testing::WithParamInterface<std::tuple<bool, bool>> {};

TEST_P(sqlite_offers_killed, a_message_ends_once_if_the_writer_is_killed_before_or_after_its_commit) {
  const auto [committed, sender_first] = GetParam();
  puppet writer(committed ? "after_commit:KILL" : "before_commit:KILL");
  writer.ask("open", folder_.url(), kLongLease);
  puppet& sender = stopped_sender("publish_id", "q", "a");
  writer.tell("declare", "other");
  ASSERT_EQ(writer.wait_ended(), SIGKILL);
  EXPECT_EQ(unfinished(), committed ? 1u : 0u);
  const bool sender_waits = committed && !sender_first;  // until its job has ended
  if (!sender_waits) {
    EXPECT_EQ(go_on(sender), "accepted");
  }
  EXPECT_EQ(consume(1), std::multiset<std::string>{"a"});
  if (sender_waits) {
    EXPECT_EQ(go_on(sender), "accepted");
  }
  EXPECT_EQ(unfinished(), 0u);
}

INSTANTIATE_TEST_SUITE_P(each, sqlite_offers_killed, ::testing::Combine(::testing::Bool(), ::testing::Bool()));

TEST_F(sqlite_offers, a_message_ends_once_if_its_writer_is_killed_and_its_consumer_has_another_sidecar) {
  puppet writer("after_commit:KILL");
  writer.ask("open", folder_.url(), kLongLease);
  puppet& sender = stopped_sender("publish_id", "q", "a");
  writer.tell("declare", "other");
  ASSERT_EQ(writer.wait_ended(), SIGKILL);
  std::filesystem::remove(folder_.file() + "-bell");
  session other(folder_.url());
  subscription consumer(other, "q");
  EXPECT_EQ(other.settle(consumer.next()).status, settle_status::settled);
  consumer.unsubscribe();
  EXPECT_EQ(go_on(sender), "accepted");
  EXPECT_EQ(unfinished(), 0u);
}

TEST_F(sqlite_offers, a_sender_goes_on_if_the_writer_is_stopped_before_it_collects_or_before_it_answers) {
  {
    party silent(folder_.file());
    silent.promise_to_collect();
    EXPECT_EQ(session_.publish(make_message("q", "x\n", "a")).status, publish_status::accepted);
    EXPECT_TRUE(std::filesystem::exists(offers_file())) << "it was to offer the message first";
  }
  puppet writer("after_commit:STOP");
  writer.ask("open", folder_.url(), kLongLease);
  puppet& sender = stopped_sender("publish_id", "q", "b");
  writer.tell("declare", "other");
  writer.wait_stopped();
  EXPECT_EQ(go_on(sender), "accepted");
  go_on(writer);
  EXPECT_EQ(consume(2), (std::multiset<std::string>{"a", "b"}));
  EXPECT_EQ(unfinished(), 0u);
}

TEST_F(sqlite_offers, a_message_in_the_transaction_of_a_stopped_writer_is_not_called_refused) {
  puppet writer("before_commit:STOP");
  writer.ask("open", folder_.url(), kLongLease);
  puppet& sender = stopped_sender("publish_id", "q", "a", "3000");  // time enough to offer it on a busy machine
  writer.tell("declare", "other");
  writer.wait_stopped();
  const std::string said = go_on(sender);
  EXPECT_EQ(said.rfind("unknown: ", 0), 0u) << said;
  EXPECT_NE(said.find("process " + std::to_string(writer.pid())), std::string::npos) << said;
  go_on(writer);
  EXPECT_EQ(unfinished(), 1u);
}

TEST_F(sqlite_offers, a_taken_message_without_an_answer_gives_the_error_for_an_unknown_outcome) {
  sqlite::connection other(folder_.file());
  other.execute("BEGIN IMMEDIATE");
  party writer(folder_.file());
  writer.promise_to_collect();
  auto sending = std::async(std::launch::async,
                            [this] { return session_.publish(make_message("q", "x\n"), std::chrono::seconds(3)); });
  while (writer->collect().empty())
    ASSERT_EQ(sending.wait_for(std::chrono::milliseconds(1)), std::future_status::timeout);
  EXPECT_EQ(sending.get().why.code, errc::unknown_outcome);
  other.execute("COMMIT");
}

TEST_F(sqlite_offers, the_message_of_a_killed_sender_is_stored_at_most_once) {
  puppet& sender = stopped_sender("publish_id", "q", "a");
  sender.signal(SIGKILL);
  sender.wait_ended();
  EXPECT_EQ(consume(1), std::multiset<std::string>{"a"});
  transact();
  EXPECT_EQ(unfinished(), 0u);
}

TEST_F(sqlite_offers, each_message_of_busy_senders_ends_once_while_others_are_stopped_and_killed) {
  constexpr std::size_t kEach = 40;
  std::mt19937_64 random(20261227);
  subscription consumer(session_, "q");
  std::set<std::string> ended;
  const auto end_one = [&] {
    const delivery d = consumer.next();
    EXPECT_TRUE(ended.insert(d.msg.id).second) << d.msg.id << " came again";
    EXPECT_EQ(session_.settle(d).status, settle_status::settled);
  };
  for (int round = 0; round < 5; ++round) {
    std::deque<puppet> senders(5);
    const auto id = [round](std::size_t sender, std::size_t number) {
      return std::to_string(round) + "-" + std::to_string(sender) + "-" + std::to_string(number);
    };
    for (puppet& sender : senders) sender.ask("open", folder_.url(), kLongLease);
    for (std::size_t i = 0; i < kEach * senders.size(); ++i) {
      senders[i % senders.size()].tell("publish_id", "q", id(i % senders.size(), i / senders.size()));
    }
    for (std::size_t i = random() % 4; i > 0; --i) end_one();
    senders.back().signal(SIGKILL);
    senders.front().signal(SIGSTOP);
    senders.front().wait_stopped();
    senders.front().signal(SIGCONT);
    for (std::size_t sender = 0; sender + 1 < senders.size(); ++sender) {
      for (std::size_t number = 0; number < kEach; ++number) {
        ASSERT_EQ(senders[sender].answer(), "accepted");
        while (ended.count(id(sender, number)) == 0) end_one();
      }
    }
  }
  transact();
  while (unfinished() > 0) end_one();
}

TEST_F(sqlite_offers, a_sender_learns_itself_why_its_message_is_not_stored) {
  puppet& lost = stopped_sender("publish_id", "nowhere", "a");
  stopped_sender("publish_claim", "q", "first", "key");
  stopped_sender("publish_claim", "q", "second", "key");
  transact();
  EXPECT_EQ(unfinished(), 1u);
  const std::string said = go_on(lost);
  EXPECT_EQ(said.rfind("refused: cannot publish to \"nowhere\": there is no such queue", 0), 0u) << said;
  for (std::size_t i = 1; i < puppets_.size(); ++i) EXPECT_EQ(go_on(puppets_[i]), "accepted");
  EXPECT_EQ(unfinished(), 1u) << "the key is held by one of them";
}

TEST_F(sqlite_offers, messages_too_large_for_an_offer_are_stored_by_their_sender) {
  party sender(folder_.file());
  std::set<bool> offered;
  subscription consumer(session_, "q");
  for (std::size_t size = sqlite::offers::kBytes - 150; size < sqlite::offers::kBytes + 20; size += 10) {
    const message sent = make_message("q", std::string(size, 'x'));
    const bool is_offered = offer(sender, sent);
    offered.insert(is_offered);
    if (is_offered) {
      transact();
      EXPECT_EQ(sender->withdraw(), offer_fate::stored);
    } else {
      session_.must_publish({sent});
    }
    const delivery got = consumer.next();
    EXPECT_EQ(got.msg.data.view(), sent.data.view());
    EXPECT_EQ(session_.settle(got).status, settle_status::settled);
  }
  EXPECT_EQ(offered.size(), 2u) << "sizes on both sides of the limit";
}

TEST_F(sqlite_offers, a_damaged_offer_is_not_stored) {
  std::mt19937_64 random(20261227);
  party sender(folder_.file());
  for (int i = 0; i < 50; ++i) {
    ASSERT_TRUE(offer(sender, make_message("q", "some text\n")));
    const std::uintmax_t size = std::filesystem::file_size(offers_file());
    const std::uintmax_t at = size - 1 - random() % (size % sqlite::offers::kBytes);
    if (i % 5 == 0) {
      std::filesystem::resize_file(offers_file(), at);
    } else {
      std::fstream file(offers_file(), std::ios::in | std::ios::out | std::ios::binary);
      const int before = file.seekg(static_cast<std::streamoff>(at)).get();
      file.seekp(static_cast<std::streamoff>(at)).put(static_cast<char>(before ^ (1 << random() % 8)));
    }
    transact();
    EXPECT_EQ(sender->withdraw(), offer_fate::not_stored);
  }
  EXPECT_EQ(unfinished(), 0u);
}

TEST_F(sqlite_offers, without_the_file_each_sender_stores_its_message_itself) {
  puppet& sender = stopped_sender("publish_id", "q", "a");
  std::filesystem::remove(offers_file());
  std::filesystem::create_directory(offers_file());
  transact();
  EXPECT_EQ(unfinished(), 0u);
  EXPECT_EQ(go_on(sender), "accepted");
  party other(folder_.file());
  EXPECT_FALSE(offer(other, make_message("q", "x\n")));
  EXPECT_EQ(unfinished(), 1u);
}

TEST_F(sqlite_offers, an_offer_for_a_database_that_was_replaced_is_not_stored) {
  party sender(folder_.file(), identity_of(folder_.path()));
  ASSERT_TRUE(offer(sender, make_message("q", "x\n")));
  transact();
  EXPECT_EQ(sender->withdraw(), offer_fate::not_stored);
  EXPECT_EQ(unfinished(), 0u);
}

TEST_F(sqlite_offers, the_last_program_removes_the_file) {
  EXPECT_EQ(go_on(stopped_sender("publish_id", "q", "a")), "accepted");
  session_.close();
  EXPECT_TRUE(std::filesystem::exists(offers_file()));
  puppets_.front().ask("close");
  EXPECT_FALSE(std::filesystem::exists(offers_file()));
}

TEST(sqlite_offers_on_disk, a_writer_that_syncs_nothing_of_its_own_syncs_what_it_collects) {
  const folder f;
  const disk_tap tap(f.file());
  std::size_t answered_at = 0;
  {
    session s(f.url() + "?durability=normal");
    s.declare("q");
    party writer(f.file());
    party sender(f.file());
    writer.promise_to_collect();
    ASSERT_TRUE(sender.offer(make_message("q", "x\n", "a")));
    writer.end_turn();
    s.declare("other");
    ASSERT_EQ(sender->withdraw(), offer_fate::stored);
    answered_at = tap.position();
  }
  EXPECT_EQ(test::left_by_power_cut(tap, f.file("after.db"), answered_at), std::set<std::string>{"a"});
}

TEST(sqlite_offers_on_disk, a_sender_is_not_told_stored_if_the_sync_fails) {
  const folder f;
  disk_tap tap(f.file());
  session s(f.url());
  s.declare("q");
  party writer(f.file());
  party sender(f.file());
  writer.promise_to_collect();
  ASSERT_TRUE(sender.offer(make_message("q", "x\n")));
  writer.end_turn();
  tap.failing_log_syncs = 1;
  EXPECT_TRUE(s.try_declare("other").has_value());
  EXPECT_EQ(sender->withdraw(), offer_fate::unknown);
}

}  // namespace
}  // namespace leveret::core::sqlite_offers_test
