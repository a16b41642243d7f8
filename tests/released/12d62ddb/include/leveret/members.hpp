/// The members of a struct: the ones that a program lists (leveret::fields), or in C++20 those that the compiler can
/// list.
#pragma once

#include <array>
#include <cstddef>
#include <leveret/fields.hpp>
#include <leveret/texts.hpp>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// For structs with known members, which are in `list`. Each has a `name`, a `type` and whether it is `optional`, and
/// `each.of(value)` returns it.
template <class T, class = void>
struct members : std::false_type {};
template <class T>
struct members<T, std::enable_if_t<has_fields<T>::value>> : std::true_type {
  static constexpr auto list = fields<T>::list;
  static constexpr std::size_t kCount = std::tuple_size_v<std::decay_t<decltype(list)>>;
};

#if __cplusplus >= 202002L

/// Converts to the type of any member. Never executed.
struct any_value {
  template <class T>
  operator T() const {  // NOLINT(google-explicit-constructor,hicpp-explicit-conversions): that is what it is for
    __builtin_unreachable();
  }
};
template <class T, std::size_t... I>
[[nodiscard]] consteval bool is_made_of(std::index_sequence<I...> /*count*/) {
  return requires { T{(static_cast<void>(I), any_value())...}; };
}

inline constexpr std::size_t kMaxListed = 16;

/// Becomes a base class of T only.
template <class T>
struct any_base {
  template <class B, class = std::enable_if_t<std::is_base_of_v<B, T> && !std::is_same_v<B, T>>>
  operator B() const {  // NOLINT(google-explicit-constructor,hicpp-explicit-conversions): as above
    __builtin_unreachable();
  }
};
/// Whether a C array begins behind `Before` values. It takes several as {a, b}, and leaves fewer places for the others,
/// since without braces each of its elements is one of the N values that T can be made of.
template <class T, std::size_t... Before, std::size_t... Behind>
[[nodiscard]] consteval bool has_array_at(std::index_sequence<Before...> /*before*/,
                                          std::index_sequence<Behind...> /*behind*/) {
  if constexpr (requires { T{(static_cast<void>(Before), any_value())..., {any_value(), any_value()}}; }) {
    return !requires {
      T{(static_cast<void>(Before), any_value())...,
        {any_value(), any_value()},
        (static_cast<void>(Behind), any_value())...};
    };
  } else {
    return false;
  }
}
template <class T, std::size_t... I>
[[nodiscard]] consteval bool has_array(std::index_sequence<I...> /*each*/) {
  return (has_array_at<T>(std::make_index_sequence<I>(), std::make_index_sequence<sizeof...(I) - 1 - I>()) || ...);
}

/// The number of members of an aggregate. 0 if they cannot be listed: there are too many, a C array or a base class.
template <class T, std::size_t N = kMaxListed>
[[nodiscard]] consteval std::size_t count_members() {
  if constexpr (N == 0 || is_made_of<T>(std::make_index_sequence<kMaxListed + 1>())) {
    return 0;
  } else if constexpr (is_made_of<T>(std::make_index_sequence<N>())) {
    return requires { T{any_base<T>()}; } || has_array<T>(std::make_index_sequence<N>()) ? 0 : N;
  } else {
    return count_members<T, N - 1>();
  }
}

template <std::size_t N, class T>
[[nodiscard]] constexpr auto tie_members(T& value) noexcept {
  if constexpr (N == 1) {
    auto& [a] = value;
    return std::tie(a);
  } else if constexpr (N == 2) {
    auto& [a, b] = value;
    return std::tie(a, b);
  } else if constexpr (N == 3) {
    auto& [a, b, c] = value;
    return std::tie(a, b, c);
  } else if constexpr (N == 4) {
    auto& [a, b, c, d] = value;
    return std::tie(a, b, c, d);
  } else if constexpr (N == 5) {
    auto& [a, b, c, d, e] = value;
    return std::tie(a, b, c, d, e);
  } else if constexpr (N == 6) {
    auto& [a, b, c, d, e, f] = value;
    return std::tie(a, b, c, d, e, f);
  } else if constexpr (N == 7) {
    auto& [a, b, c, d, e, f, g] = value;
    return std::tie(a, b, c, d, e, f, g);
  } else if constexpr (N == 8) {
    auto& [a, b, c, d, e, f, g, h] = value;
    return std::tie(a, b, c, d, e, f, g, h);
  } else if constexpr (N == 9) {
    auto& [a, b, c, d, e, f, g, h, i] = value;
    return std::tie(a, b, c, d, e, f, g, h, i);
  } else if constexpr (N == 10) {
    auto& [a, b, c, d, e, f, g, h, i, j] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j);
  } else if constexpr (N == 11) {
    auto& [a, b, c, d, e, f, g, h, i, j, k] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k);
  } else if constexpr (N == 12) {
    auto& [a, b, c, d, e, f, g, h, i, j, k, l] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k, l);
  } else if constexpr (N == 13) {
    auto& [a, b, c, d, e, f, g, h, i, j, k, l, m] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k, l, m);
  } else if constexpr (N == 14) {
    auto& [a, b, c, d, e, f, g, h, i, j, k, l, m, n] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k, l, m, n);
  } else if constexpr (N == 15) {
    auto& [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o);
  } else if constexpr (N == 16) {
    auto& [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = value;
    return std::tie(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p);
  }
}

template <class T>
struct holder {
  T value;
};
#pragma GCC diagnostic push
#ifdef __clang__
#pragma GCC diagnostic ignored "-Wundefined-var-template"
#pragma GCC diagnostic ignored "-Wundefined-internal"
#endif
/// Not defined. The addresses of its members contain their names.
template <class T>
extern const holder<T> kNowhere;

/// A struct, because clang accepts an address as a template argument only inside one.
template <class M>
struct address {
  const M* member;
};
template <class M>
address(const M*) -> address<M>;
template <class T, std::size_t N, std::size_t I>
[[nodiscard]] consteval auto address_of_member() {
  return address{&std::get<I>(tie_members<N>(kNowhere<T>.value))};
}
#pragma GCC diagnostic pop

/// The last name in the compiler's text for this function: `… kNowhere<box>.holder<box>::value.box::width) …`.
template <auto Member>
[[nodiscard]] consteval std::string_view name_of_member() {
  std::string_view text = __PRETTY_FUNCTION__;
  text = text.substr(text.find("kNowhere"));
#ifdef __clang__
  text = text.substr(0, text.rfind('}'));
#else
  text = text.substr(0, text.find(')'));
#endif
  return text.substr(text.find_last_of(":.") + 1);
}

template <class T, std::size_t N, std::size_t I>
struct listed_member {
  using type = std::decay_t<std::tuple_element_t<I, decltype(tie_members<N>(std::declval<T&>()))>>;
  static constexpr std::string_view name = name_of_member<address_of_member<T, N, I>()>();  // NOLINT: as field_spec's
  static constexpr bool optional = false;                                                   // NOLINT: likewise

  [[nodiscard]] static constexpr auto& of(T& value) noexcept { return std::get<I>(tie_members<N>(value)); }
  [[nodiscard]] static constexpr const auto& of(const T& value) noexcept { return std::get<I>(tie_members<N>(value)); }
};

template <class T, std::size_t N, std::size_t... I>
[[nodiscard]] consteval auto list_members(std::index_sequence<I...> /*each*/) {
  return std::tuple<listed_member<T, N, I>...>();
}

template <class T>
struct members<T, std::enable_if_t<std::is_class_v<T> && std::is_aggregate_v<T> && !std::is_empty_v<T> &&
                                   !has_fields<T>::value && !has_conversion<T>::value>>
    : std::bool_constant<count_members<T>() != 0> {
  static constexpr std::size_t kCount = count_members<T>();
  static constexpr auto list = list_members<T, kCount>(std::make_index_sequence<kCount>());
};

#endif

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
