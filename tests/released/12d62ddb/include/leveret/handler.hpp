/// Turns a handler (function, lambda, function object) into the C function that the worker calls: its signature, the
/// call, and the conversion of its result or exception.
#pragma once

#include <leveret/abi.h>

#include <exception>
#include <leveret/args.hpp>
#include <leveret/binding.hpp>
#include <leveret/context.hpp>
#include <leveret/encode.hpp>
#include <leveret/outcome.hpp>
#include <leveret/thrown.hpp>
#include <stdexcept>
#include <typeinfo>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// The parameters and the result of a handler, without the context.
template <class R, class... P>
struct signature {
  using result = std::decay_t<R>;
  using takes = parameters<P...>;
  static constexpr bool kContext = false;
};
template <class R, class... P>
struct signature<R, context&, P...> : signature<R, P...> {
  static constexpr bool kContext = true;
};
template <class R, class... P>
struct signature<R, const context&, P...> : signature<R, context&, P...> {};

template <class F>
struct member_signature;
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...)> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) const> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) &> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) const&> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) noexcept> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) const noexcept> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) & noexcept> : signature<R, P...> {};
template <class C, class R, class... P>
struct member_signature<R (C::*)(P...) const & noexcept> : signature<R, P...> {};

template <class F, class = void>
struct signature_of {
  static_assert(always_false<F>::value,
                "leveret: cannot tell what this handler takes. Give a function, a lambda, or an object with one "
                "operator(); pick one of several overloads by a cast, write the types of a generic lambda, and wrap a "
                "member function in a lambda");
  using takes = parameters<>;
  using result = void;
  static constexpr bool kContext = false;
};
template <class R, class... P>
struct signature_of<R (*)(P...), void> : signature<R, P...> {};
template <class R, class... P>
struct signature_of<R (*)(P...) noexcept, void> : signature<R, P...> {};
template <class F>
struct signature_of<F, std::void_t<decltype(&F::operator())>> : member_signature<decltype(&F::operator())> {};

inline leveret_outcome end(const leveret_host* host, leveret_call* call, leveret_outcome outcome, std::string_view text,
                           std::int64_t delay_ms = 0) {
  host->fail(call, text.data(), text.size(), delay_ms);
  return outcome;
}

/// The name of an exception's own type, in the form of the C++ ABI. Null without RTTI.
template <class T>
const char* thrown_type([[maybe_unused]] const T& thrown) noexcept {
#ifdef __cpp_rtti
  return typeid(thrown).name();
#else
  return nullptr;
#endif
}

/// The exception inside `thrown` that std::throw_with_nested added, if any.
template <class T>
std::exception_ptr nested_in([[maybe_unused]] const T& thrown) noexcept {
#ifdef __cpp_rtti
  if (const auto* around = dynamic_cast<const std::nested_exception*>(&thrown)) return around->nested_ptr();
#endif
  return nullptr;
}

/// Describes the current exception to the worker, with all exceptions nested in it.
inline void describe_exception(const leveret_host* host, leveret_call* call) {
  const auto describe = [&](const char* type, std::string_view text, const std::exception_ptr& inside = nullptr) {
    const bool room = host->describe_exception(call, type, text.data(), text.size()) != 0;
    tell_stack(host, call);
    if (!room || inside == nullptr) return;
    try {
      std::rethrow_exception(inside);
    } catch (...) {
      describe_exception(host, call);
    }
  };
  try {
    throw;
  } catch (const std::exception& thrown) {
    describe(thrown_type(thrown), thrown.what(), nested_in(thrown));
  } catch (const std::nested_exception& thrown) {
    describe(thrown_type(thrown), {}, thrown.nested_ptr());
  } catch (const std::string& thrown) {
    describe(thrown_type(thrown), thrown);
  } catch (const char* thrown) {
    describe(thrown_type(thrown), thrown != nullptr ? thrown : "");
  } catch (int thrown) {
    describe(thrown_type(thrown), std::to_string(thrown));
  } catch (...) {
    describe(nullptr, {});
  }
}

/// What a task's options say about its attempts.
struct task_rules {
  std::chrono::milliseconds soft_limit{0};  // 0: none
  std::vector<bool (*)()> rejects;          // each returns whether the current exception makes the job dead immediately

  [[nodiscard]] context::clock::time_point soft_end() const {
    return soft_limit.count() == 0 ? context::clock::time_point::max() : context::clock::now() + soft_limit;
  }
  /// How the attempt ends after the current exception.
  [[nodiscard]] leveret_outcome outcome() const {
    for (const auto rejects_it : rejects) {
      if (rejects_it()) return LEVERET_REJECTED;
    }
    return LEVERET_FAILED;
  }
};

/// What the calls of any task need.
struct task_base {
  const leveret_host* host;
  parameter_list parameters;
  task_rules rules{};
};

template <class E>
[[nodiscard]] bool is_handling() {
  try {
    throw;
  } catch (const E&) {
    return true;
  } catch (...) {
    return false;
  }
}

/// Ends an attempt that asked for another one.
inline leveret_outcome end_by_retry(const leveret_host* host, leveret_call* call, const retry_requested& asked,
                                    const std::string* limit = nullptr) {
  const bool can = LEVERET_HOST_HAS(host, next_attempt);
  if (asked.others != nullptr) {
    const std::string wrong = "cannot try again with other arguments: ";
    if (!can) return end(host, call, LEVERET_FAILED, wrong + "this worker is older than the headers of its plugin");
    try {
      argument_writer written(*host->library());
      asked.others->write(written);
      const leveret_string args = written.args();
      host->next_attempt(call, asked.charged ? 1 : 0, args.data != nullptr ? args : leveret_string{"[]", 2},
                         written.kwargs());
    } catch (const std::exception& thrown) {
      return end(host, call, LEVERET_FAILED, wrong + thrown.what());
    }
  } else if (!asked.charged && can) {
    host->next_attempt(call, 0, {}, {});
  }
  if (limit != nullptr && LEVERET_HOST_HAS(host, hold_named_limit)) {
    host->hold_named_limit(call, limit->data(), limit->size());
  } else if (limit != nullptr || (asked.holds_limit && !LEVERET_HOST_HAS(host, hold_limit))) {
    const std::string_view wrong =
        "cannot hold the limit: this worker is too old, so only this job waits; upgrade Leveret";
    host->log(call, LEVERET_WARNING, wrong.data(), wrong.size());
  } else if (asked.holds_limit) {
    host->hold_limit(call);
  }
  return end(host, call, LEVERET_RETRY_AFTER, asked.why, asked.delay.count());
}

/// Ends an attempt after the current exception.
inline leveret_outcome end_by_exception(const leveret_host* host, leveret_call* call, const task_rules& rules) {
  try {
    throw;
  } catch (const rejected& thrown) {
    return end(host, call, LEVERET_REJECTED, thrown.why);
  } catch (const named_hold& thrown) {
    return end_by_retry(host, call, thrown, &thrown.limit);
  } catch (const retry_requested& thrown) {
    return end_by_retry(host, call, thrown);
  } catch (...) {
    if (LEVERET_HOST_HAS(host, describe_exception)) {
      describe_exception(host, call);
      return rules.outcome();
    }
  }
  try {
    throw;
  } catch (const std::exception& thrown) {
    return end(host, call, rules.outcome(), thrown.what());
  } catch (...) {
    return end(host, call, rules.outcome(), "unknown exception");
  }
}

template <class Handler, bool Context, class Values, class... P, std::size_t... I>
decltype(auto) invoke(Handler& handler, context& about, Values& values, parameters<P...>, std::index_sequence<I...>) {
  // `P&&` moves parameters that are taken by value, and passes references on.
  if constexpr (Context) {
    return handler(about, static_cast<P&&>(value_in(std::get<I>(values)))...);
  } else {
    (void)about;
    return handler(static_cast<P&&>(value_in(std::get<I>(values)))...);
  }
}

inline leveret_outcome refuse_arguments(const reader& in) {
  return end(in.host, in.call, LEVERET_BAD_ARGUMENTS, in.why.text());
}
inline leveret_outcome refuse_result(writer& out) {
  out.why.in_root("result");
  return end(out.host, out.call, LEVERET_BAD_RESULT, out.why.text());
}

/// Runs one attempt: reads the arguments, calls the handler, writes the result. No exception leaves this function,
/// because C code calls it.
template <class Handler>
leveret_outcome run(const task_base& task, leveret_call* call, Handler& handler) noexcept {
  using takes = typename signature_of<Handler>::takes;
  using result = typename signature_of<Handler>::result;
  constexpr bool kContext = signature_of<Handler>::kContext;
  constexpr auto kEach = std::make_index_sequence<takes::kCount>();
  if constexpr (!std::is_default_constructible_v<typename takes::values>) {
    return LEVERET_FAILED;  // never compiled: `describe` reports the error, without 200 more lines from std::tuple
  } else {
    try {
      typename takes::values values{};
      reader in{task.host, call};
      if (!read_arguments(in, task.parameters, values, kEach)) return refuse_arguments(in);
      context about(task.host, call, task.rules.soft_end());
      if constexpr (std::is_void_v<result>) {
        invoke<Handler, kContext>(handler, about, values, takes(), kEach);
      } else {
        writer out{task.host, call};
        if (!write<result>(out, invoke<Handler, kContext>(handler, about, values, takes(), kEach))) {
          return refuse_result(out);
        }
      }
      return LEVERET_SUCCEEDED;
    } catch (const leveret_thrown&) {
      return LEVERET_FAILED;  // never reached: it notes where the exception was thrown
    } catch (...) {
      return end_by_exception(task.host, call, task.rules);
    }
  }
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
