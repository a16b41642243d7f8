/// The arguments of a job, and their JSON form.
#pragma once

#include <leveret/library.h>

#include <chrono>
#include <functional>
#include <leveret/arg.hpp>
#include <leveret/encode.hpp>
#include <leveret/outcome.hpp>
#include <memory>
#include <new>
#include <stdexcept>
#include <string>
#include <tuple>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Writes the arguments of a job as JSON, through the library. Reused for every job.
class argument_writer {
 public:
  explicit argument_writer(const leveret_library& library)
      : library_(library), args_(make(library), deleter{&library}), kwargs_(make(library), deleter{&library}) {}

  template <class... A>
  void write(const A&... each) {
    const leveret_host* host = library_.host();
    library_.clear_value(args_.get());
    library_.clear_value(kwargs_.get());
    writer args{host, args_.get()};
    writer kwargs{host, kwargs_.get()};
    count_ = 0;
    names_.clear();
    host->begin_array(args_.get());
    (write_one(args, kwargs, each), ...);
    host->end_array(args_.get());
    if (!names_.empty()) host->end_object(kwargs_.get());
  }
  /// One value as JSON.
  template <class T>
  [[nodiscard]] static std::string text(const leveret_library& library, const T& value) {
    const value_ptr made(make(library), deleter{&library});
    writer out{library.host(), made.get()};
    const std::decay_t<const T&>& decayed = value;
    if (!leveret::detail::write(out, decayed)) throw std::invalid_argument(out.why.text());
    const leveret_string written = library.value_text(made.get());
    return {written.data, written.size};
  }
  [[nodiscard]] leveret_string args() const {
    return count_ == 0 ? leveret_string{nullptr, 0} : library_.value_text(args_.get());
  }
  [[nodiscard]] leveret_string kwargs() const {
    return names_.empty() ? leveret_string{nullptr, 0} : library_.value_text(kwargs_.get());
  }

 private:
  struct deleter {
    const leveret_library* library;
    void operator()(leveret_call* value) const { library->delete_value(value); }
  };
  using value_ptr = std::unique_ptr<leveret_call, deleter>;

  static leveret_call* make(const leveret_library& library) {
    leveret_call* made = library.new_value();
    if (made == nullptr) throw std::bad_alloc();
    return made;
  }

  template <class A>
  void write_one(writer& args, writer& kwargs, const A& value) {
    using type = std::decay_t<const A&>;
    if constexpr (is_named_value<type>::value) {
      for (const std::string_view known : names_) {
        if (known == value.name) throw std::invalid_argument("kwargs." + std::string(known) + ": given twice");
      }
      if (names_.empty()) kwargs.host->begin_object(kwargs.call);
      names_.emplace_back(value.name);
      if (!write_key(kwargs, value.name) || !leveret::detail::write(kwargs, value.value)) {
        kwargs.why.in_member(value.name);
        kwargs.why.in_root("kwargs");
        throw std::invalid_argument(kwargs.why.text());
      }
    } else {
      if (!names_.empty()) throw std::invalid_argument("a positional argument follows a named one");
      const type& decayed = value;
      if (!leveret::detail::write(args, decayed)) {
        args.why.in_index(count_);
        args.why.in_root("args");
        throw std::invalid_argument(args.why.text());
      }
      ++count_;
    }
  }

  const leveret_library& library_;
  value_ptr args_;
  value_ptr kwargs_;
  std::size_t count_ = 0;
  std::vector<std::string_view> names_;
};

/// Copies the text of a view, which may be invalid when the argument is written.
template <class T>
[[nodiscard]] auto kept(T value) {
  if constexpr (is_named_value<T>::value) {
    return named_value<decltype(kept(std::move(value.value)))>{value.name, kept(std::move(value.value))};
  } else if constexpr (std::is_convertible_v<T, std::string_view>) {
    return std::string(std::string_view(value));
  } else {
    return value;
  }
}

}  // namespace detail

/// The arguments of a job, positional ones first, then named ones: `leveret::args(3, leveret::arg("width") = 80)`.
class args {
 public:
  template <class... A>
  explicit args(A... each)
      : write_([all = std::make_tuple(detail::kept(std::move(each))...)](detail::argument_writer& to) {
          std::apply([&to](const auto&... one) { to.write(one...); }, all);
        }) {}

  /// Writes them as JSON. Throws std::invalid_argument for a value without a JSON form.
  void write(detail::argument_writer& to) const { write_(to); }

 private:
  std::function<void(detail::argument_writer& to)> write_;
};

/// As `retry_after` without arguments, but with new arguments for the next attempt: `retry_after(5s, leveret::args(run
/// + 1))`.
template <class Rep, class Period>
[[noreturn]] void retry_after(std::chrono::duration<Rep, Period> delay, args others, bool charged = true) {
  // NOLINTNEXTLINE(bugprone-std-exception-baseclass): said at the type
  throw retry_requested{"the handler asked for a retry with other arguments", detail::to_milliseconds(delay), charged,
                        std::make_shared<const args>(std::move(others))};
}

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
