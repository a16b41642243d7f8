/// The index of a SQL store next to a broker. The transaction that ends a waiting job also puts its reply into the
/// outbox, so a program that is killed right after it loses none.
#pragma once

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

class replying_index final : public parts::message_index {
 public:
  replying_index(sql_context& sql, std::shared_ptr<const open_calls> calls) : sql_(sql), calls_(std::move(calls)) {}

  void browse(browse_query query, reply<message_page> then) override {
    sql_.store.index()->browse(std::move(query), std::move(then));
  }
  void find_message(message_search search, reply<found_messages> then) override {
    sql_.store.index()->find_message(std::move(search), std::move(then));
  }
  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override;
  void replace_waiting(job_replacement what, reply<bool> then) override {
    sql_.store.index()->replace_waiting(std::move(what), std::move(then));
  }
  void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) override {
    sql_.store.index()->end_delay(queue, message_id, std::move(then));
  }

 private:
  void end_and_reply(std::vector<waiting_change> changes, bool has_outbox, reply<std::vector<bool>> then);

  sql_context& sql_;
  const std::shared_ptr<const open_calls> calls_;
};

}  // namespace leveret::core
