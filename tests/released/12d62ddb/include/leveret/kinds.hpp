/// Which C++ types can be arguments and results, and what they are called in messages and in `--describe`.
///
/// | C++                                              | JSON                                                          |
/// | ------------------------------------------------ | ------------------------------------------------------------- |
/// | integers of every width and sign                 | an integer in range; 3.0 is a number, not an integer          |
/// | float, double                                    | a number                                                      |
/// | bool                                             | true, false                                                   |
/// | std::string; std::string_view, const char*       | a string (as argument: string_view, not const char*)          |
/// | std::vector<T>, std::set<T>, std::deque<T>…      | an array                                                      |
/// | std::array<T, N>                                 | an array of just that many                                    |
/// | std::pair, std::tuple                            | an array of just that many                                    |
/// | std::map<std::string, T>, std::unordered_map     | an object; its keys may be integers in C++                    |
/// | std::optional<T>                                 | null or T; may be left out as argument and as struct member   |
/// | std::variant<T…>                                 | the first T that fits; std::monostate is null                 |
/// | enums                                            | an integer, or a name (leveret::names)                        |
/// | structs with leveret::fields; in C++20 any aggregate | an object                                                 |
/// | std::vector of std::byte or unsigned char        | a string, base64; as argument also an array of integers       |
/// | std::filesystem::path                            | a string                                                      |
/// | std::chrono durations                            | a string, ISO 8601: PT1.5S                                    |
/// | std::chrono::system_clock times                  | a string, RFC 3339: 2026-03-01T09:30:00Z; of days a date      |
/// | types with a leveret::conversion                 | as what they convert to                                       |
/// | leveret::json                                    | anything, as text                                             |
#pragma once

#include <array>
#include <cstddef>
#include <leveret/fields.hpp>
#include <leveret/json.hpp>
#include <leveret/members.hpp>
#include <leveret/texts.hpp>
#include <leveret/version.hpp>
#include <limits>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <unordered_map>
#include <utility>
#include <variant>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

template <class T>
struct always_false : std::false_type {};

/// Integers that are numbers, and not bool or a character type.
template <class T>
inline constexpr bool kIsInteger =
    std::is_integral_v<T> && !std::is_same_v<T, bool> && !std::is_same_v<T, char> && !std::is_same_v<T, wchar_t> &&
    !std::is_same_v<T, char16_t> && !std::is_same_v<T, char32_t>;
template <class T>
inline constexpr bool kIsReal = std::is_same_v<T, float> || std::is_same_v<T, double>;
/// NumPy's letter for a type of numbers. 0 for other types.
template <class T>
inline constexpr char kNumberKind = kIsReal<T>            ? 'f'
                                    : !kIsInteger<T>      ? '\0'
                                    : std::is_signed_v<T> ? 'i'
                                                          : 'u';

template <class T>
struct is_vector : std::false_type {};
template <class T, class A>
struct is_vector<std::vector<T, A>> : std::true_type {};

template <class T, class = void>
struct has_mapped_type : std::false_type {};
template <class T>
struct has_mapped_type<T, std::void_t<typename T::mapped_type>> : std::true_type {};

/// Containers of any number of elements, known by what they can do: whose type they are does not matter, and their
/// headers need not be here.
template <class T, class = void>
struct is_list : is_vector<T> {};
template <class T>
struct is_list<T, std::void_t<decltype(std::declval<T&>().clear()),
                              decltype(std::declval<T&>().insert(std::declval<T&>().end(),
                                                                 std::declval<typename T::value_type>()))>>
    : std::bool_constant<!has_mapped_type<T>::value && !std::is_convertible_v<const T&, std::string_view> &&
                         !has_fields<T>::value> {};

template <class T>
struct is_std_array : std::false_type {};
template <class T, std::size_t N>
struct is_std_array<std::array<T, N>> : std::true_type {};

template <class T>
struct is_dictionary : std::false_type {};
template <class K>
inline constexpr bool kIsKey = std::is_same_v<K, std::string> || kIsInteger<K>;
template <class K, class T, class C, class A>
struct is_dictionary<std::map<K, T, C, A>> : std::bool_constant<kIsKey<K>> {};
template <class K, class T, class H, class E, class A>
struct is_dictionary<std::unordered_map<K, T, H, E, A>> : std::bool_constant<kIsKey<K>> {};

template <class T>
struct is_tuple : std::false_type {};
template <class... T>
struct is_tuple<std::tuple<T...>> : std::true_type {};
template <class A, class B>
struct is_tuple<std::pair<A, B>> : std::true_type {};

template <class T>
struct is_pair : std::false_type {};
template <class A, class B>
struct is_pair<std::pair<A, B>> : std::true_type {};

template <class T>
struct is_optional : std::false_type {};
template <class T>
struct is_optional<std::optional<T>> : std::true_type {};

/// Calls `f` with each element of the tuple `list` until one call returns true. Returns whether one did.
template <class List, class F>
constexpr bool any_of(const List& list, F&& f) {
  return std::apply([&f](const auto&... each) { return (f(each) || ...); }, list);
}
template <class List, class F>
constexpr bool all_of(const List& list, F&& f) {
  return std::apply([&f](const auto&... each) { return (f(each) && ...); }, list);
}

template <class T>
[[nodiscard]] std::string range_name() {
  return "integer " + std::to_string(std::numeric_limits<T>::min()) + " to " +
         std::to_string(std::numeric_limits<T>::max());
}

/// Appends `text` as a JSON string. `text` must be UTF-8.
inline void append_quoted(std::string& out, std::string_view text) {
  constexpr const char* kHex = "0123456789abcdef";
  out += '"';
  for (const char c : text) {
    if (c == '"' || c == '\\') {
      out += '\\';
      out += c;
    } else if (static_cast<unsigned char>(c) < 0x20) {
      out += "\\u00";
      out += kHex[static_cast<unsigned char>(c) >> 4];
      out += kHex[static_cast<unsigned char>(c) & 15];
    } else {
      out += c;
    }
  }
  out += '"';
}

/// The names of an enum's values, in quotes: "red", "green" or "blue".
template <class E>
[[nodiscard]] std::string names_of() {
  std::string text;
  std::size_t left = std::tuple_size_v<std::decay_t<decltype(names<E>::list)>>;
  (void)all_of(names<E>::list, [&](const auto& each) {
    append_quoted(text, each.name);
    --left;
    text += left > 1 ? ", " : left == 1 ? " or " : "";
    return true;
  });
  return text;
}

template <class T>
[[nodiscard]] std::string type_name(int depth = 0);

template <class T>
struct variant_name;
template <class... T>
struct variant_name<std::variant<T...>> {
  static std::string text([[maybe_unused]] int depth) {
    std::string joined;
    std::size_t left = sizeof...(T);
    ((joined += type_name<T>(depth), --left, joined += left > 1 ? ", " : left == 1 ? " or " : ""), ...);
    return joined;
  }
};
template <class T>
struct is_variant : std::false_type {};
template <class... T>
struct is_variant<std::variant<T...>> : std::true_type {};

template <class T>
struct tuple_name;
template <class... T>
struct tuple_name<std::tuple<T...>> {
  static std::string text([[maybe_unused]] int depth) {
    std::string joined = "array [";
    std::size_t left = sizeof...(T);
    ((joined += type_name<T>(depth), --left, joined += left > 0 ? ", " : ""), ...);
    return joined + "]";
  }
};
template <class A, class B>
struct tuple_name<std::pair<A, B>> : tuple_name<std::tuple<A, B>> {};

/// The place of a member in a struct, for code that is compiled once for all structs.
struct member_place {
  std::string_view name;
  bool required;
  const void* spec;
  const void* (*locate)(const void* spec, const void* object);

  [[nodiscard]] const void* in(const void* object) const { return locate(spec, object); }
  [[nodiscard]] void* in(void* object) const { return const_cast<void*>(locate(spec, object)); }  // NOLINT: its own
};
template <class T, class Spec>
[[nodiscard]] const void* locate(const void* spec, const void* object) {
  return &static_cast<const Spec*>(spec)->of(*static_cast<const T*>(object));
}
template <class T, std::size_t I>
using member_spec = std::tuple_element_t<I, std::decay_t<decltype(members<T>::list)>>;
template <class T, std::size_t I>
using member_type = typename member_spec<T, I>::type;
template <class T, std::size_t I>
[[nodiscard]] constexpr member_place place_of() {
  constexpr const auto& kEach = std::get<I>(members<T>::list);
  return {kEach.name, !kEach.optional && !is_optional<member_type<T, I>>::value, &kEach, &locate<T, member_spec<T, I>>};
}

/// How to describe a member.
struct member_name {
  member_place place;
  std::string (*type)(int depth);
};
[[nodiscard]] inline std::string name_members(const member_name* members, std::size_t count, int depth) {
  if (depth >= 2) return "object";
  std::string text = "object {";
  for (std::size_t i = 0; i < count; ++i) {
    if (i > 0) text += ", ";
    text += members[i].place.name;
    text += members[i].place.required ? ": " : "?: ";
    text += members[i].type(depth + 1);
  }
  return text + "}";
}
template <class T, std::size_t... I>
[[nodiscard]] std::string struct_name(int depth, std::index_sequence<I...>) {
  static constexpr std::array<member_name, sizeof...(I)> kMembers{
      member_name{place_of<T, I>(), &type_name<member_type<T, I>>}...};
  return name_members(kMembers.data(), kMembers.size(), depth);
}

/// The type for people, in the words of the error messages: "integer 0 to 255", "array of string". Structs are written
/// only two levels deep, because they may contain themselves.
template <class T>
std::string type_name(int depth) {
  if constexpr (std::is_void_v<T> || std::is_same_v<T, std::monostate> || std::is_same_v<T, std::nullptr_t> ||
                std::is_same_v<T, std::nullopt_t>) {
    return "null";
  } else if constexpr (std::is_same_v<T, bool>) {
    return "boolean";
  } else if constexpr (kIsInteger<T>) {
    return std::is_signed_v<T> && sizeof(T) == 8 ? "integer" : range_name<T>();
  } else if constexpr (kIsReal<T>) {
    return "number";
  } else if constexpr (std::is_same_v<T, std::string> || std::is_same_v<T, std::string_view> ||
                       std::is_same_v<T, const char*> ||
                       std::is_same_v<T, char*>) {  // NOLINT(bugprone-branch-clone): a branch for each kind
    return "string";
  } else if constexpr (std::is_same_v<T, json>) {
    return "anything";
  } else if constexpr (has_conversion<T>::value) {
    return type_name<converted<T>>(depth);
  } else if constexpr (as_text<T>::value) {
    return "string";
  } else if constexpr (has_names<T>::value) {
    return names_of<T>();
  } else if constexpr (std::is_enum_v<T>) {
    return "integer";
  } else if constexpr (is_optional<T>::value) {
    return type_name<typename T::value_type>(depth) + " or null";
  } else if constexpr (is_variant<T>::value) {
    return variant_name<T>::text(depth);
  } else if constexpr (is_tuple<T>::value) {
    return tuple_name<T>::text(depth);
  } else if constexpr (is_dictionary<T>::value) {
    return "object of " + type_name<typename T::mapped_type>(depth);
  } else if constexpr (is_list<T>::value || is_std_array<T>::value) {
    return "array of " + type_name<typename T::value_type>(depth);
  } else if constexpr (members<T>::value) {
    return struct_name<T>(depth, std::make_index_sequence<members<T>::kCount>());
  } else {
    return "unknown";  // such a type does not compile when it is read or written
  }
}

/// The type in one word, for messages. A struct is "object".
template <class T>
[[nodiscard]] std::string short_name() {
  if constexpr (kIsInteger<T>) {
    return "integer";
  } else if constexpr (as_text<T>::value) {
    return "string";
  } else if constexpr (is_list<T>::value || is_tuple<T>::value || is_std_array<T>::value) {
    return "array";
  } else if constexpr (members<T>::value || is_dictionary<T>::value) {
    return "object";
  } else {
    return type_name<T>();
  }
}

template <class T, class = void>
struct is_pointer_like : std::is_pointer<T> {};
template <class T>
struct is_pointer_like<T, std::void_t<typename T::element_type>> : std::true_type {};

/// Says, when it is compiled, why no job can carry a T, and what can be done.
template <class T>
void refuse_type() {
  if constexpr (is_pointer_like<T>::value) {
    static_assert(always_false<T>::value,
                  "leveret: a job carries values, not pointers: use std::string for text, std::vector for many values, "
                  "std::optional for one that may be missing");
  } else if constexpr (std::is_array_v<T>) {
    static_assert(always_false<T>::value, "leveret: use std::array in place of a C array, std::string for text");
  } else if constexpr (std::is_integral_v<T>) {
    static_assert(always_false<T>::value,
                  "leveret: a character is neither text nor a number: use std::string or std::int8_t");
  } else if constexpr (is_time_point<T>::value) {
    static_assert(always_false<T>::value,
                  "leveret: times of this clock mean nothing elsewhere: use std::chrono::system_clock");
  } else if constexpr (has_mapped_type<T>::value) {
    static_assert(always_false<T>::value,
                  "leveret: use std::map or std::unordered_map, whose keys are std::string or integers");
#if __cplusplus < 202002L
  } else if constexpr (std::is_aggregate_v<T>) {
    static_assert(always_false<T>::value,
                  "leveret: name the members of this struct by a leveret::fields<T>, or compile with -std=c++20, where "
                  "the compiler lists them");
#else
  } else if constexpr (std::is_aggregate_v<T>) {
    static_assert(always_false<T>::value,
                  "leveret: name the members of this struct by a leveret::fields<T>: the compiler lists 1 to 16 of "
                  "them, and none if there is a base class or a C array (use std::array)");
#endif
  } else {
    static_assert(always_false<T>::value,
                  "leveret: say how this type travels: by a leveret::fields<T> for a struct, else by a "
                  "leveret::conversion<T>. leveret/kinds.hpp lists the types that need neither");
  }
}

/// What is wrong in the arguments or the result, and where. The path is built only if there is a problem, from the
/// inside to the outside.
class problem {
 public:
  /// These functions return false, so that a reader can write `return why.set(…)`.
  bool set(std::string what) {
    text_ = std::make_unique<parts>();
    text_->what = std::move(what);
    return false;
  }
  bool in_index(std::size_t index) { return inside("[" + std::to_string(index) + "]"); }
  bool in_member(std::string_view key) {
    bool plain = !key.empty() && !(key[0] >= '0' && key[0] <= '9');
    for (const char c : key) {
      plain = plain && (c == '_' || (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z'));
    }
    std::string step;
    if (plain) {
      step = '.';
      step += key;
    } else {
      step = '[';
      append_quoted(step, key);
      step += ']';
    }
    return inside(step);
  }
  bool in_root(std::string_view root) { return inside(root); }

  /// Whether the problem is inside the value, and not the type of the value itself.
  [[nodiscard]] bool inside() const noexcept { return text_ != nullptr && !text_->path.empty(); }
  [[nodiscard]] std::string text() const {
    if (text_ == nullptr) return {};
    return text_->path.empty() ? text_->what : text_->path + ": " + text_->what;
  }

 private:
  struct parts {
    std::string path;
    std::string what;
  };

  bool inside(std::string_view step) {
    if (text_ != nullptr) text_->path.insert(0, step);
    return false;
  }

  // Null if there is no problem, because creating and destroying two strings would cost time for each job.
  std::unique_ptr<parts> text_;
};

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
