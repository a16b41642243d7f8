/// A transport in front of another. It has the same parts, and forwards every call that is not overridden.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

class forwarding_transport : public transport {
 public:
  explicit forwarding_transport(std::unique_ptr<transport> broker) : broker_(std::move(broker)) {}

  parts::result_store* results() override { return broker_->results(); }
  parts::message_index* index() override { return broker_->index(); }
  parts::dead_jobs& dead() override { return broker_->dead(); }
  parts::gate_store* gates() override { return broker_->gates(); }
  parts::control& control() override { return broker_->control(); }
  parts::fact_store& facts() override { return broker_->facts(); }
  parts::transaction_sender* transactions() override { return broker_->transactions(); }

  [[nodiscard]] broker_behaviour behaviour() const override { return broker_->behaviour(); }
  [[nodiscard]] std::string where_broker() const override { return broker_->where_broker(); }
  [[nodiscard]] health how_it_is() const override { return broker_->how_it_is(); }
  [[nodiscard]] std::string where() const override { return broker_->where(); }
  void declare(const std::string& queue, reply<declared> then) override { broker_->declare(queue, std::move(then)); }
  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->stats(queue, std::move(then));
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->glance(queue, std::move(then));
  }
  void purge(const std::string& queue, reply<std::uint64_t> then) override { broker_->purge(queue, std::move(then)); }
  void check_access(const std::string& queue, done then) override { broker_->check_access(queue, std::move(then)); }
  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    broker_->publish(std::move(messages), deadline, std::move(then));
  }
  void expect_results(loop::clock::time_point until) override { broker_->expect_results(until); }
  void lend_thread(const std::function<void()>& hand_over) override { broker_->lend_thread(hand_over); }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    return broker_->subscribe(queue, w, std::move(events));
  }
  void resize(subscription_id id, window w) override { broker_->resize(id, w); }
  void await_declared(const done& then) override { broker_->await_declared(then); }
  void pull(subscription_id id, const done& then) override { broker_->pull(id, then); }
  void unsubscribe(subscription_id id, done then) override { broker_->unsubscribe(id, std::move(then)); }
  void release(std::vector<delivery_token> tokens, done then) override {
    broker_->release(std::move(tokens), std::move(then));
  }
  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) override {
    broker_->watch(reply, std::move(on_result), std::move(then));
  }
  void unwatch(const std::string& reply, done then) override { broker_->unwatch(reply, std::move(then)); }
  void make_reply(reply<std::string> then) override { broker_->make_reply(std::move(then)); }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    broker_->settle(std::move(settlements), std::move(then));
  }
  void push_results(const std::vector<result_chunk>& results, const std::function<void()>& then) override {
    broker_->push_results(results, then);
  }
  void close(loop::clock::time_point deadline) override { broker_->close(deadline); }

 protected:
  std::unique_ptr<transport> broker_;
};

/// The dead jobs of another transport, with each decision wrapped in another one.
class wrapped_dead_jobs final : public parts::dead_jobs {
 public:
  wrapped_dead_jobs(parts::dead_jobs& inner, std::function<dead_decision(dead_decision)> wrap)
      : inner_(inner), wrap_(std::move(wrap)) {}

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    inner_.browse_dead(queue, cursor, limit, std::move(then));
  }
  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                 reply<browse_page> then) override {
    inner_.find_dead(queue, std::move(ids), enough, std::move(then));
  }
  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    inner_.revise_dead(queue, std::move(ids), wrap_(std::move(decide)), std::move(then));
  }

 private:
  parts::dead_jobs& inner_;
  const std::function<dead_decision(dead_decision)> wrap_;
};

}  // namespace leveret::core
