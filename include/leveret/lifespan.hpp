/// Passes the function of `task_set::lifespan` through the C ABI.
#pragma once

#include <leveret/abi.h>

#include <leveret/version.hpp>
#include <memory>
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
    try {
      self.call();
      return nullptr;
    } catch (const std::exception& thrown) {
      return self.failure_.assign(thrown.what()).c_str();
    } catch (...) {
      return "an unknown exception";
    }
  }
  static void destroy(void* state) { delete static_cast<lifespan*>(state); }

 private:
  virtual void call() = 0;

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
