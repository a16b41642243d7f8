/// One answer for a call whose parts take different ways. Used on the loop only.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

namespace leveret::core {

template <class Outcome>
class shared_answer {
 public:
  /// `then` is called when each of the `size` parts has its outcome. There is at least one.
  shared_answer(std::size_t size, std::function<void(std::vector<Outcome>)> then)
      : all_(std::make_shared<state>(state{std::vector<Outcome>(size), size, std::move(then)})) {}

  /// The callback for one part.
  [[nodiscard]] std::function<void(Outcome)> of(std::size_t place) const {
    return [all = all_, place](Outcome outcome) { all->set(place, std::move(outcome)); };
  }
  /// The callback for several parts.
  [[nodiscard]] std::function<void(std::vector<Outcome>)> of(std::vector<std::size_t> places) const {
    return [all = all_, places = std::move(places)](std::vector<Outcome> outcomes) {
      for (std::size_t i = 0; i < places.size(); ++i) all->set(places[i], std::move(outcomes[i]));
    };
  }

 private:
  struct state {
    std::vector<Outcome> outcomes;
    std::size_t open;
    std::function<void(std::vector<Outcome>)> then;

    void set(std::size_t place, Outcome outcome) {
      outcomes[place] = std::move(outcome);
      if (--open == 0) then(std::move(outcomes));
    }
  };

  std::shared_ptr<state> all_;
};

}  // namespace leveret::core
