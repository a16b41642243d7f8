/// Converts C++ values to JSON, through the writer functions of the C ABI. kinds.hpp lists the types.
#pragma once

#include <leveret/abi.h>

#include <cmath>
#include <cstdint>
#include <leveret/kinds.hpp>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Writes a value. After a failure, `why` has the reason, and the text is useless.
struct writer {
  const leveret_host* host;
  leveret_call* call;
  problem why{};
};

/// Returns false if the value has no JSON form.
template <class T>
[[nodiscard]] bool write(writer& out, const T& value);

[[nodiscard]] inline bool write_text(writer& out, std::string_view text) {
  if (out.host->write_string(out.call, text.data(), text.size()) != 0) return true;
  return out.why.set("string is not UTF-8");
}

[[nodiscard]] inline bool write_real(writer& out, double value) {
  if (out.host->write_double(out.call, value) != 0) return true;
  return out.why.set(std::isnan(value) ? "NaN is not JSON" : "infinity is not JSON");
}
/// Writes a float with its own digits. As a double, 0.1f would be 0.10000000149011612.
[[nodiscard]] inline bool write_real(writer& out, float value) {
  if (LEVERET_HOST_HAS(out.host, write_float) && out.host->write_float(out.call, value) != 0) return true;
  return write_real(out, static_cast<double>(value));
}

/// Writes a packed array (contracts/README.md). Returns false, and writes nothing, if the numbers might fit into 1 MiB
/// of JSON or are not all finite.
template <class Number>
[[nodiscard]] bool write_packed(writer& out, const Number* numbers, std::size_t count) {
  if (count <= 1U << 19U || !LEVERET_HOST_HAS(out.host, copy_numbers)) return false;
  if constexpr (kIsReal<Number>) {
    for (std::size_t i = 0; i < count; ++i) {
      if (!std::isfinite(numbers[i])) return false;
    }
  }
  const auto key = [&out](std::string_view name) { (void)out.host->write_key(out.call, name.data(), name.size()); };
  out.host->begin_object(out.call);
  key("leveret.array");
  (void)write_text(out, std::string{sizeof(Number) == 1 ? '|' : '<', kNumberKind<Number>, '0' + sizeof(Number)});
  key("shape");
  out.host->begin_array(out.call);
  out.host->write_unsigned(out.call, count);
  out.host->end_array(out.call);
  key("base64");
  (void)write_text(out, to_base64(numbers, count * sizeof(Number)));
  out.host->end_object(out.call);
  return true;
}

template <class T>
[[nodiscard]] bool write_list(writer& out, const T& value) {
  if constexpr (is_vector<T>::value && kNumberKind<typename T::value_type> != 0) {
    if (write_packed(out, value.data(), value.size())) return true;
  }
  out.host->begin_array(out.call);
  std::size_t i = 0;
  for (const auto& element : value) {
    if (!write<typename T::value_type>(out, element)) return out.why.in_index(i);
    ++i;
  }
  out.host->end_array(out.call);
  return true;
}

[[nodiscard]] inline bool write_key(writer& out, std::string_view key) {
  if (out.host->write_key(out.call, key.data(), key.size()) != 0) return true;
  return out.why.set("a key is not UTF-8");
}

template <class T>
[[nodiscard]] bool write_dictionary(writer& out, const T& value) {
  out.host->begin_object(out.call);
  for (const auto& [key, element] : value) {
    if constexpr (kIsInteger<typename T::key_type>) {
      const std::string text = std::to_string(key);
      if (!write_key(out, text)) return false;
      if (!write(out, element)) return out.why.in_member(text);
    } else {
      if (!write_key(out, key)) return false;
      if (!write(out, element)) return out.why.in_member(key);
    }
  }
  out.host->end_object(out.call);
  return true;
}

template <class T>
[[nodiscard]] bool write_tuple(writer& out, const T& value) {
  out.host->begin_array(out.call);
  std::size_t i = 0;
  const bool fits = all_of(value, [&](const auto& each) {
    if (!write(out, each)) return out.why.in_index(i);
    ++i;
    return true;
  });
  if (fits) out.host->end_array(out.call);
  return fits;
}

template <class T>
[[nodiscard]] bool write_from(writer& out, const void* value) {
  return write(out, *static_cast<const T*>(value));
}

/// How to write a member.
struct member_writer {
  member_place place;
  bool (*write)(writer& out, const void* value);
};
[[nodiscard]] inline bool write_members(writer& out, const void* object, const member_writer* members,
                                        std::size_t count) {
  out.host->begin_object(out.call);
  for (std::size_t i = 0; i < count; ++i) {
    const member_place& place = members[i].place;
    if (!write_key(out, place.name)) return false;
    if (!members[i].write(out, place.in(object))) return out.why.in_member(place.name);
  }
  out.host->end_object(out.call);
  return true;
}

template <class T, std::size_t... I>
[[nodiscard]] bool write_struct(writer& out, const T& value, std::index_sequence<I...>) {
  static constexpr std::array<member_writer, sizeof...(I)> kMembers{
      member_writer{place_of<T, I>(), &write_from<member_type<T, I>>}...};
  return write_members(out, &value, kMembers.data(), kMembers.size());
}

template <class E>
[[nodiscard]] bool write_name(writer& out, E value) {
  const char* name = nullptr;
  (void)any_of(names<E>::list, [&](const auto& each) {
    if (each.value != value) return false;
    name = each.name;
    return true;
  });
  if (name != nullptr) return write_text(out, name);
  return out.why.set(std::to_string(static_cast<std::underlying_type_t<E>>(value)) + " is none of " + names_of<E>());
}

template <class T>
bool write(writer& out, const T& value) {
  if constexpr (std::is_same_v<T, bool>) {
    out.host->write_boolean(out.call, value ? 1 : 0);
    return true;
  } else if constexpr (kIsInteger<T>) {
    if constexpr (std::is_signed_v<T>) {
      out.host->write_integer(out.call, static_cast<std::int64_t>(value));
    } else {
      out.host->write_unsigned(out.call, static_cast<std::uint64_t>(value));
    }
    return true;
  } else if constexpr (kIsReal<T>) {
    return write_real(out, value);
  } else if constexpr (std::is_same_v<T, const char*> || std::is_same_v<T, char*>) {
    return value == nullptr ? out.why.set("null pointer") : write_text(out, value);
  } else if constexpr (std::is_same_v<T, std::string> || std::is_same_v<T, std::string_view>) {
    return write_text(out, value);
  } else if constexpr (std::is_same_v<T, json>) {
    const std::string_view text = value.text();
    return out.host->write_raw(out.call, text.data(), text.size()) != 0 || out.why.set("not one value of JSON");
  } else if constexpr (std::is_same_v<T, std::monostate> || std::is_same_v<T, std::nullptr_t> ||
                       std::is_same_v<T, std::nullopt_t>) {
    out.host->write_null(out.call);
    return true;
  } else if constexpr (is_optional<T>::value) {
    if (value.has_value()) return write(out, *value);
    out.host->write_null(out.call);
    return true;
  } else if constexpr (has_conversion<T>::value) {
    return write(out, conversion<T>::to(value));
  } else if constexpr (as_text<T>::value) {
    const std::string text = as_text<T>::write(value);
    if constexpr (is_time_point<T>::value) {
      if (text.empty()) return out.why.set("a time must be in the years 1 to 9999");
    }
    return write_text(out, text);
  } else if constexpr (is_list<T>::value || is_std_array<T>::value) {
    return write_list(out, value);
  } else if constexpr (is_dictionary<T>::value) {
    return write_dictionary(out, value);
  } else if constexpr (is_pair<T>::value) {
    return write_tuple(out, std::tie(value.first, value.second));
  } else if constexpr (is_tuple<T>::value) {
    return write_tuple(out, value);
  } else if constexpr (is_variant<T>::value) {
    return !value.valueless_by_exception() ? std::visit([&](const auto& held) { return write(out, held); }, value)
                                           : out.why.set("the variant holds no value");
  } else if constexpr (members<T>::value) {
    return write_struct(out, value, std::make_index_sequence<members<T>::kCount>());
  } else if constexpr (has_names<T>::value) {
    return write_name(out, value);
  } else if constexpr (std::is_enum_v<T>) {
    using number = std::underlying_type_t<T>;
    if constexpr (std::is_signed_v<number>) {
      out.host->write_integer(out.call, static_cast<std::int64_t>(value));
    } else {
      out.host->write_unsigned(out.call, static_cast<std::uint64_t>(value));
    }
    return true;
  } else {
    refuse_type<T>();
    return false;
  }
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
