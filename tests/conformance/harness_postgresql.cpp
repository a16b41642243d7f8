// A schema per harness on one server; the other consumers are processes of their own, killed and stopped for real.
#include <memory>
#include <string>

#include "conformance/puppet_consumer.hpp"
#include "cpp/support/program.hpp"

namespace leveret::conformance {
namespace {

class postgresql_consumer final : public puppet_consumer {
 public:
  using puppet_consumer::puppet_consumer;

  // Its messages return a tenth of its lease later, and only if another consumer looks.
  void vanish() override {
    const bool alone = stats().consumers.value_or(1) <= 1;
    puppet_consumer::vanish();
    if (alone) wait_returned();
  }
};

class postgresql_harness final : public harness {
 public:
  std::unique_ptr<core::transport> open(core::loop& l, const core::transport_limits& lim) override {
    return core::open_postgresql(url_, l, lim);
  }
  std::string unique(const std::string& name) override { return name; }
  std::unique_ptr<other_consumer> consume(const std::string& queue, core::window w) override {
    return std::make_unique<postgresql_consumer>(*this, url_, queue, w);
  }
  [[nodiscard]] core::transport_limits test_limits() const override {
    core::transport_limits lim;
    lim.connect_timeout = kPatience;
    return lim;
  }

 private:
  const std::string url_ = testing_support::postgresql_server::shared().new_url();
};

traits postgresql_traits() {
  traits t;
  t.remembers_settled = false;  // an id is free again when its message has ended; workers remember for longer
  t.windows_by_loop = false;
  return t;
}

}  // namespace

kind postgresql_kind() {
  return {"postgresql", postgresql_traits(), [] { return std::make_unique<postgresql_harness>(); }};
}
}  // namespace leveret::conformance
