/// How a program's own structs and enums become JSON objects and strings. Traits define it, so existing types need no
/// change.
#pragma once

#include <leveret/version.hpp>
#include <tuple>
#include <type_traits>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// One member of a struct, made by `leveret::field`.
template <class C, class M>
struct field_spec {
  using type = M;

  const char* name;
  M C::* member;
  bool optional;

  /// The member may be missing in the JSON object. It then has the value from the struct's default constructor.
  [[nodiscard]] constexpr field_spec or_default() const { return {name, member, true}; }
  [[nodiscard]] constexpr M& of(C& value) const noexcept { return value.*member; }
  [[nodiscard]] constexpr const M& of(const C& value) const noexcept { return value.*member; }
};
template <class C, class M>
[[nodiscard]] constexpr field_spec<C, M> field(const char* name, M C::* member) {
  return {name, member, false};
}

/// Specialise this to use a struct with a default constructor as argument and result. In C++20, an aggregate with up to
/// 16 members does not need it, because the compiler can list them.
///
///     template <>
///     struct leveret::fields<box> {
///       static constexpr auto list = std::make_tuple(leveret::field("x", &box::x), leveret::field("y", &box::y),
///                                                    leveret::field("label", &box::label).or_default());
///     };
///
/// Unknown members of the JSON object are ignored, so that producers can be newer than workers. All listed members must
/// exist, except for those with `or_default()` and std::optional members.
template <class T>
struct fields;

/// One value of an enum, made by `leveret::name`.
template <class E>
struct name_spec {
  const char* name;
  E value;
};
template <class E>
[[nodiscard]] constexpr name_spec<E> name(const char* text, E value) {
  return {text, value};
}

/// Specialise this to send an enum by name. Otherwise it is sent as an integer.
///
///     template <>
///     struct leveret::names<color> {
///       static constexpr auto list =
///           std::make_tuple(leveret::name("red", color::red), leveret::name("green", color::green));
///     };
template <class E>
struct names;

namespace detail {

template <class List>
struct is_made_by_make_tuple : std::false_type {};
template <class... Spec>
struct is_made_by_make_tuple<const std::tuple<Spec...>> : std::true_type {};

template <class T, class = void>
struct has_fields : std::false_type {};
template <class T>
struct has_fields<T, std::void_t<decltype(fields<T>::list)>> : std::true_type {
  static_assert(
      is_made_by_make_tuple<decltype(fields<T>::list)>::value,
      "leveret: the list in leveret::fields<T> is std::make_tuple(leveret::field(...), ...), also of one member");
};

template <class T, class = void>
struct has_names : std::false_type {};
template <class T>
struct has_names<T, std::void_t<decltype(names<T>::list)>> : std::true_type {
  static_assert(
      is_made_by_make_tuple<decltype(names<T>::list)>::value,
      "leveret: the list in leveret::names<T> is std::make_tuple(leveret::name(...), ...), also of one value");
};

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
