/// Passes the function of `task_set::lifespan` through the C ABI.
#pragma once

#include <leveret/abi.h>

#include <leveret/version.hpp>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <type_traits>
#include <utility>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Throws std::invalid_argument if the worker is older than lifespans, and would ignore `what`.
inline void require_lifespans(const leveret_host* host, const std::string& what) {
  if (LEVERET_HOST_HAS(host, add_lifespan)) return;
  throw std::invalid_argument("this worker is too old for " + what + "; upgrade Leveret");
}

class lifespan {
 public:
  virtual ~lifespan() = default;

  static const char* enter(void* state) {
    auto& self = *static_cast<lifespan*>(state);
    std::call_once(self.once_, [&self] {
      try {
        self.call();
        self.is_entered_ = true;
      } catch (const std::exception& thrown) {
        self.failure_ = thrown.what();
      } catch (...) {
        self.failure_ = "an unknown exception";
      }
    });
    return self.is_entered_ ? nullptr : self.failure_.c_str();
  }
  static void destroy(void* state) { delete static_cast<lifespan*>(state); }

 private:
  virtual void call() = 0;

  std::once_flag once_;  // each embedded worker of a program calls `enter`
  bool is_entered_ = false;
  std::string failure_;
};

template <class F>
class lifespan_of final : public lifespan {
 public:
  explicit lifespan_of(F function) : function_(std::move(function)) {}

 private:
  void call() override {
    using returned = std::invoke_result_t<F&>;
    if constexpr (std::is_object_v<returned>) {
      // NOLINTNEXTLINE(modernize-make-shared): that would move the object, and destroy a temporary one now
      resource_ = std::shared_ptr<returned>(new returned(function_()));
    } else {
      function_();
    }
  }

  F function_;
  std::shared_ptr<const void> resource_;
};

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
