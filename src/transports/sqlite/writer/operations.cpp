#include "transports/sqlite/writer/operations.hpp"

#include <tuple>

namespace leveret::core::sqlite {

namespace {

template <class Then, class... Values>
std::function<void()> answer_with(Then& then, Values... values) {
  return [then = std::move(then), all = std::make_tuple(std::move(values)...)]() mutable {
    if (then) std::apply(then, std::move(all));
  };
}

struct succeeding {
  auto operator()(publish_op& op) const { return answer_with(op.then, std::move(op.outcomes)); }
  auto operator()(settle_op& op) const { return answer_with(op.then, std::move(op.outcomes)); }
  auto operator()(release_op& op) const { return answer_with(op.then, std::nullopt); }
  auto operator()(change_gates_op& op) const { return answer_with(op.then, std::move(op.answer), std::nullopt); }
  auto operator()(change_op& op) const { return answer_with(op.then, std::nullopt); }
  auto operator()(removal_op& op) const { return answer_with(op.then, op.committed, op.made.why); }
};

struct refusing {
  const failure& why;
  bool unknown = false;

  auto operator()(publish_op& op) const {
    std::vector<publish_outcome> outcomes(op.messages.size(),
                                          {unknown ? publish_status::unknown : publish_status::refused, why, {}});
    if (op.may_be_stored) {
      const std::string text = why.text + ". Another process has taken the message, so it may be stored";
      outcomes.front() = {publish_status::unknown, {errc::unknown_outcome, text}, {}};
    }
    return answer_with(op.then, std::move(outcomes));
  }
  // The consumer keeps the deliveries and may try again.
  auto operator()(settle_op& op) const {
    return answer_with(op.then, std::vector<settle_outcome>(op.settlements.size(), {settle_status::failed, why.text}));
  }
  auto operator()(change_gates_op& op) const { return answer_with(op.then, gate_answer{}, why); }
  auto operator()(removal_op& op) const { return answer_with(op.then, op.committed, why); }
  auto operator()(subscribe_op& op) const { return answer_with(op.events.on_ended, why); }
  auto operator()(lead_op& op) const { return answer_with(op.then, false, why); }
  std::function<void()> operator()(resize_op&) const {
    return [] {};
  }
  template <class Other>
  auto operator()(Other& op) const {
    return answer_with(op.then, why);
  }
};

}  // namespace

std::function<void()> success(write_op& op) { return std::visit(succeeding{}, op); }

std::function<void()> why_refused(write_op& op, const failure& why, bool unknown) {
  return std::visit(refusing{why, unknown}, op);
}

std::function<void()> why_refused(other_op& op, const failure& why) { return std::visit(refusing{why}, op); }

failure not_there(const std::string& doing, const std::string& queue, const std::string& path) {
  return {errc::not_found, "cannot " + doing + " \"" + queue + "\": there is no such queue in " + path +
                               "; the first job that is sent to it makes it, and leveret queues lists those there are"};
}

failure no_queue(const std::string& doing, const std::string& queue, const std::string& path) {
  return {errc::not_found,
          "cannot " + doing + " \"" + queue + "\": there is no such queue in " + path + "; declare it first"};
}

failure no_room(const std::string& path) {
  return {errc::storage, "cannot store it: the disk of " + path +
                             " is full but for what ends jobs; free some space, let workers go on, or remove jobs with "
                             "leveret purge or leveret jobs erase"};
}

failure closed_failure(const std::string& doing, const std::string& path) {
  return {errc::closed, "cannot " + doing + " on " + path + ": the transport is closed; open it again"};
}

}  // namespace leveret::core::sqlite
