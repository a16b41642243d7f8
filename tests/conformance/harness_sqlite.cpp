// A file per harness; the other consumers are processes of their own, killed and stopped for real.
#include <memory>

#include "conformance/puppet_consumer.hpp"
#include "cpp/support/folder.hpp"

namespace leveret::conformance {
namespace {

class sqlite_harness final : public harness {
 public:
  std::unique_ptr<core::transport> open(core::loop& l, const core::transport_limits& lim) override {
    return core::open_sqlite(folder_.url(), l, lim);
  }
  std::string unique(const std::string& name) override { return name; }
  std::unique_ptr<other_consumer> consume(const std::string& queue, core::window w) override {
    return std::make_unique<puppet_consumer>(*this, folder_.url(), queue, w);
  }

 private:
  const test::folder folder_;
};

traits sqlite_traits() {
  traits t;
  t.remembers_settled = false;  // an id is free again when its message has ended; workers remember for longer
  return t;
}

}  // namespace

kind sqlite_kind() {
  return {"sqlite", sqlite_traits(), [] { return std::make_unique<sqlite_harness>(); }};
}
}  // namespace leveret::conformance
