/// Converts JSON values to C++ values, through the value functions of the C ABI. kinds.hpp lists the types.
#pragma once

#include <leveret/library.h>

#include <charconv>
#include <cstdint>
#include <cstring>
#include <leveret/kinds.hpp>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Reads the arguments of an attempt, or a result. After a failure, `why` has the reason.
struct reader {
  const leveret_host* host;
  leveret_call* call;                        // null: reads a result, whose texts must be copied
  const leveret_library* library = nullptr;  // only for results
  problem why{};

  /// Any value as JSON text.
  [[nodiscard]] json text_of(leveret_value value) const {
    const auto text = [&](leveret_call* by) {
      const leveret_string raw = host->raw(by, value);
      return std::string_view(raw.data, raw.size);
    };
    if (call != nullptr) return json::view(text(call));
    const std::unique_ptr<leveret_call, void (*)(leveret_call*)> by(library->new_value(), library->delete_value);
    return by != nullptr ? json(std::string(text(by.get()))) : throw std::bad_alloc();
  }

  [[nodiscard]] std::string_view kind_name(leveret_value value) const {
    switch (host->kind(value)) {
      case LEVERET_NULL:
        return "null";
      case LEVERET_BOOLEAN:
        return "boolean";
      case LEVERET_INTEGER:
      case LEVERET_UNSIGNED:
        return "integer";
      case LEVERET_DOUBLE:
        return "number";
      case LEVERET_STRING:
        return "string";
      case LEVERET_ARRAY:
        return "array";
      case LEVERET_OBJECT:
        return "object";
    }
    return "something else";
  }
  bool mismatch(std::string_view expected, leveret_value value) {
    std::string text = "expected ";
    text += expected;
    text += ", got ";
    text += kind_name(value);
    return why.set(std::move(text));
  }
  bool out_of_range(const std::string& range, const std::string& got) {
    return why.set("expected " + range + ", got " + got);
  }
};

/// Reads `value` into `out`. Returns false if it does not fit; then `in.why` has the reason, and `out` is undefined.
template <class T>
[[nodiscard]] bool read(reader& in, leveret_value value, T& out);

/// The same for a T at the address `out`.
template <class T>
[[nodiscard]] bool read_at(reader& in, leveret_value value, void* out) {
  return read(in, value, *static_cast<T*>(out));
}

/// What a value is read into if its type has no default constructor: its leveret::conversion makes it.
template <class T>
struct late {
  std::optional<T> made;
};
template <class T>
struct is_late : std::false_type {};
template <class T>
struct is_late<late<T>> : std::true_type {};
template <class T>
using slot = std::conditional_t<!std::is_default_constructible_v<T> && has_conversion<T>::value, late<T>, T>;

/// The value in a slot that was filled.
template <class T>
[[nodiscard]] T& value_in(T& filled) noexcept {
  return filled;
}
template <class T>
[[nodiscard]] T& value_in(late<T>& filled) noexcept {
  return *filled.made;  // NOLINT(bugprone-unchecked-optional-access): what was read is there
}

template <class T>
[[nodiscard]] constexpr bool fits(std::int64_t value) noexcept {
  if constexpr (std::is_signed_v<T>) {
    return value >= std::numeric_limits<T>::min() && value <= std::numeric_limits<T>::max();
  } else {
    return value >= 0 && static_cast<std::uint64_t>(value) <= std::numeric_limits<T>::max();
  }
}

template <class T>
[[nodiscard]] bool read_integer(reader& in, leveret_value value, T& out) {
  std::int64_t narrow = 0;
  if (in.host->get_integer(value, &narrow) != 0) {
    if (!fits<T>(narrow)) return in.out_of_range(range_name<T>(), std::to_string(narrow));
    out = static_cast<T>(narrow);
    return true;
  }
  std::uint64_t wide = 0;
  if (in.host->get_unsigned(value, &wide) != 0) {
    if (wide > static_cast<std::uint64_t>(std::numeric_limits<T>::max())) {
      return in.out_of_range(range_name<T>(), std::to_string(wide));
    }
    out = static_cast<T>(wide);
    return true;
  }
  return in.mismatch("integer", value);
}

template <class T>
[[nodiscard]] bool read_real(reader& in, leveret_value value, T& out) {
  double real = 0;
  if (in.host->get_double(value, &real) == 0) return in.mismatch("number", value);
  if constexpr (std::is_same_v<T, float>) {
    if (real > static_cast<double>(std::numeric_limits<float>::max()) ||
        real < static_cast<double>(std::numeric_limits<float>::lowest())) {
      return in.out_of_range("number -3.4e38 to 3.4e38", std::to_string(real));
    }
  }
  out = static_cast<T>(real);
  return true;
}

template <class T>
[[nodiscard]] bool read_list(reader& in, leveret_value value, T& out) {
  if (in.host->kind(value) != LEVERET_ARRAY) return in.mismatch("array", value);
  if constexpr (is_vector<T>::value && kNumberKind<typename T::value_type> != 0) {
    const auto copy = [&](void* to) {
      return in.host->copy_numbers(value, kNumberKind<typename T::value_type>, sizeof(typename T::value_type), to) != 0;
    };
    if (LEVERET_HOST_HAS(in.host, copy_numbers) && copy(nullptr)) {
      out.resize(in.host->size_of(value));
      if (copy(out.data())) return true;
    }
  }
  out.clear();
  if constexpr (is_vector<T>::value) out.reserve(in.host->size_of(value));
  leveret_iterator at;
  in.host->begin(value, &at);
  leveret_value element;
  for (std::size_t i = 0; in.host->next(&at, nullptr, &element) != 0; ++i) {
    slot<typename T::value_type> one{};
    if (!read(in, element, one)) return in.why.in_index(i);
    if constexpr (is_vector<T>::value) {
      out.push_back(std::move(value_in(one)));
    } else {
      out.insert(out.end(), std::move(value_in(one)));
    }
  }
  return true;
}

/// The key of a dictionary, which is text in JSON.
[[nodiscard]] inline bool read_key(reader& /*in*/, std::string_view text, std::string& out) {
  out = text;
  return true;
}
template <class K>
[[nodiscard]] bool read_key(reader& in, std::string_view text, K& out) {
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), out);
  if (error == std::errc() && end == text.data() + text.size()) return true;
  return in.why.set("expected " + range_name<K>() + " as the key");
}

template <class T>
[[nodiscard]] bool read_dictionary(reader& in, leveret_value value, T& out) {
  if (in.host->kind(value) != LEVERET_OBJECT) return in.mismatch("object", value);
  out.clear();
  leveret_iterator at;
  in.host->begin(value, &at);
  leveret_string key;
  leveret_value element;
  while (in.host->next(&at, &key, &element) != 0) {
    const std::string_view text(key.data, key.size);
    typename T::key_type name{};
    slot<typename T::mapped_type> one{};
    if (!read_key(in, text, name) || !read(in, element, one)) return in.why.in_member(text);
    out.insert_or_assign(std::move(name), std::move(value_in(one)));
  }
  return true;
}

/// Reads arrays with a fixed size: tuples, pairs, std::array.
template <class T, std::size_t... I>
[[nodiscard]] bool read_tuple(reader& in, leveret_value value, T& out, std::index_sequence<I...>) {
  if (in.host->kind(value) != LEVERET_ARRAY) return in.mismatch("array", value);
  const std::size_t size = in.host->size_of(value);
  if (size != sizeof...(I)) {
    return in.why.set("expected array of " + std::to_string(sizeof...(I)) + ", got array of " + std::to_string(size));
  }
  leveret_iterator at;
  in.host->begin(value, &at);
  [[maybe_unused]] leveret_value element;
  [[maybe_unused]] const auto one = [&](auto& slot, std::size_t i) {
    return in.host->next(&at, nullptr, &element) != 0 && (read(in, element, slot) || in.why.in_index(i));
  };
  return (one(std::get<I>(out), I) && ...);
}

/// How to read a member.
struct member_reader {
  member_place place;
  bool (*read)(reader& in, leveret_value value, void* out);
};

/// `seen` has an element for each member, all false.
[[nodiscard]] inline bool read_members(reader& in, leveret_value value, void* object, const member_reader* members,
                                       std::size_t count, bool* seen) {
  if (in.host->kind(value) != LEVERET_OBJECT) return in.mismatch("object", value);
  leveret_iterator at;
  in.host->begin(value, &at);
  leveret_string key;
  leveret_value element;
  while (in.host->next(&at, &key, &element) != 0) {
    const std::string_view name(key.data, key.size);
    for (std::size_t i = 0; i < count; ++i) {
      if (name != members[i].place.name) continue;
      seen[i] = true;
      if (!members[i].read(in, element, members[i].place.in(object))) return in.why.in_member(name);
      break;
    }
  }
  for (std::size_t i = 0; i < count; ++i) {
    if (seen[i] || !members[i].place.required) continue;
    in.why.set("missing");
    return in.why.in_member(members[i].place.name);
  }
  return true;
}

template <class T, std::size_t... I>
[[nodiscard]] bool read_struct(reader& in, leveret_value value, T& out, std::index_sequence<I...>) {
  static constexpr std::array<member_reader, sizeof...(I)> kMembers{
      member_reader{place_of<T, I>(), &read_at<member_type<T, I>>}...};
  std::array<bool, sizeof...(I) + 1> seen{};
  return read_members(in, value, &out, kMembers.data(), kMembers.size(), seen.data());
}

template <class T, std::size_t I>
struct alternative {
  using type = T;
  static constexpr std::size_t kIndex = I;
};
template <class... T, class F, std::size_t... I>
[[nodiscard]] bool any_alternative(F& f, std::index_sequence<I...>) {
  return (f(alternative<T, I>{}) || ...);
}

/// Reads the first alternative that fits. If none fits, but one has the right type with a problem inside, that problem
/// is reported, because it says more than a list of types.
template <class... T>
[[nodiscard]] bool read_variant(reader& in, leveret_value value, std::variant<T...>& out) {
  bool inside = false;
  problem closest;
  const auto one = [&](auto tag) {
    slot<typename decltype(tag)::type> candidate{};
    if (read(in, value, candidate)) {
      out.template emplace<decltype(tag)::kIndex>(std::move(value_in(candidate)));
      return true;
    }
    if (in.why.inside() && !inside) {
      inside = true;
      closest = std::move(in.why);
    }
    return false;
  };
  if (any_alternative<T...>(one, std::index_sequence_for<T...>())) return true;
  if (inside) {
    in.why = std::move(closest);
    return false;
  }
  return in.mismatch(type_name<std::variant<T...>>(1), value);
}

template <class E>
[[nodiscard]] bool read_name(reader& in, leveret_value value, E& out) {
  leveret_string text{};
  if (in.host->get_string(value, &text) == 0) return in.mismatch(names_of<E>(), value);
  const std::string_view wanted(text.data, text.size);
  const bool found = any_of(names<E>::list, [&](const auto& each) {
    if (wanted != each.name) return false;
    out = each.value;
    return true;
  });
  if (found) return true;
  std::string got;
  append_quoted(got, wanted);
  return in.out_of_range(names_of<E>(), got);
}

template <class T>
[[nodiscard]] bool read_text(reader& in, leveret_value value, T& out) {
  if constexpr (is_bytes<T>::value) {
    if (in.host->kind(value) == LEVERET_ARRAY) return read_list(in, value, out);  // some programs send bytes as numbers
  }
  leveret_string text{};
  if (in.host->get_string(value, &text) == 0) return in.mismatch("string", value);
  const char* wrong = as_text<T>::read({text.data, text.size}, out);
  if (wrong == nullptr) return true;
  std::string what = wrong;
  what += ", got ";
  append_quoted(what, std::string_view(text.data, text.size).substr(0, 100));
  return in.why.set(std::move(what));
}

/// `out` is a T, or a std::optional of it.
template <class T, class Out>
[[nodiscard]] bool read_converted(reader& in, leveret_value value, Out& out) {
  converted<T> plain{};
  if (!read(in, value, plain)) return false;
  try {
    out = conversion<T>::from(std::move(plain));
    return true;
  } catch (const std::exception& wrong) {
    return in.why.set(wrong.what());
  }
}

template <class T>
bool read(reader& in, leveret_value value, T& out) {
  if constexpr (std::is_same_v<T, bool>) {
    int truth = 0;
    if (in.host->get_boolean(value, &truth) == 0) return in.mismatch("boolean", value);
    out = truth != 0;
    return true;
  } else if constexpr (kIsInteger<T>) {
    return read_integer(in, value, out);
  } else if constexpr (kIsReal<T>) {
    return read_real(in, value, out);
  } else if constexpr (std::is_same_v<T, std::string> || std::is_same_v<T, std::string_view>) {
    leveret_string text{};
    if (in.host->get_string(value, &text) == 0) return in.mismatch("string", value);
    out = T(text.data, text.size);
    return true;
  } else if constexpr (std::is_same_v<T, json>) {
    out = in.text_of(value);
    return true;
  } else if constexpr (std::is_same_v<T, std::monostate>) {
    return in.host->kind(value) == LEVERET_NULL || in.mismatch("null", value);
  } else if constexpr (is_optional<T>::value) {
    if (in.host->kind(value) == LEVERET_NULL) {
      out.reset();
      return true;
    }
    if constexpr (is_late<slot<typename T::value_type>>::value) {
      return read_converted<typename T::value_type>(in, value, out);
    } else {
      return read(in, value, out.emplace());
    }
  } else if constexpr (is_late<T>::value) {
    return read_converted<typename decltype(out.made)::value_type>(in, value, out.made);
  } else if constexpr (has_conversion<T>::value) {
    return read_converted<T>(in, value, out);
  } else if constexpr (as_text<T>::value) {
    return read_text(in, value, out);
  } else if constexpr (is_list<T>::value) {
    return read_list(in, value, out);
  } else if constexpr (is_dictionary<T>::value) {
    return read_dictionary(in, value, out);
  } else if constexpr (is_tuple<T>::value || is_std_array<T>::value) {
    return read_tuple(in, value, out, std::make_index_sequence<std::tuple_size_v<T>>());
  } else if constexpr (is_variant<T>::value) {
    return read_variant(in, value, out);
  } else if constexpr (members<T>::value) {
    return read_struct(in, value, out, std::make_index_sequence<members<T>::kCount>());
  } else if constexpr (has_names<T>::value) {
    return read_name(in, value, out);
  } else if constexpr (std::is_enum_v<T>) {
    std::underlying_type_t<T> number{};
    if (!read_integer(in, value, number)) return false;
    out = static_cast<T>(number);
    return true;
  } else {
    refuse_type<T>();
    return false;
  }
}

/// The same for an argument, without a call of the host for the most common types.
template <class T>
[[nodiscard]] bool read(reader& in, const leveret_argument& argument, T& out) {
  if constexpr (kIsInteger<T>) {
    if (argument.kind == LEVERET_INTEGER && fits<T>(argument.as.integer)) {
      out = static_cast<T>(argument.as.integer);
      return true;
    }
  } else if constexpr (std::is_same_v<T, double>) {
    if (argument.kind == LEVERET_DOUBLE) {
      out = argument.as.real;
      return true;
    }
  } else if constexpr (std::is_same_v<T, std::string> || std::is_same_v<T, std::string_view>) {
    if (argument.kind == LEVERET_STRING) {
      out = T(argument.as.string.data, argument.as.string.size);
      return true;
    }
  }
  return read(in, argument.value, out);
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
