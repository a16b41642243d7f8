/// Waits for more messages than one look into the store asks for.
#include "sending/store_looks.hpp"

#include <gtest/gtest.h>

#include <algorithm>
#include <vector>

namespace store_looks_test {

using namespace leveret::core;

auto look(store_looks& looks, std::vector<store_looks::entry>& messages) {
  store_looks::pass pass(looks);
  return std::count_if(messages.begin(), messages.end(), [&pass](auto& each) { return pass.take_turn(each); });
}

TEST(store_looks, messages_that_do_not_fit_into_one_look_come_in_the_next) {
  store_looks looks;
  std::vector<store_looks::entry> messages(10'001, {true});
  EXPECT_EQ(look(looks, messages), 10'000);
  EXPECT_EQ(look(looks, messages), 1);
  EXPECT_TRUE(messages.back().is_asked);
}

TEST(store_looks, a_program_that_stops_waiting_gets_at_most_ten_thousand_more_pushes) {
  store_looks looks;
  looks.has_workers_store = true;
  std::vector<store_looks::entry> messages(5'000, {true});
  look(looks, messages);
  int pushes = 0;
  while (!looks.waive()) ++pushes;
  EXPECT_EQ(pushes, 10'000);
}

}  // namespace store_looks_test
