/// Converts a job's positional and keyword arguments to a handler's parameters.
///
/// Templates here are compiled for each handler, so they contain only what depends on its types. The rest works on a
/// parameter_list.
#pragma once

#include <leveret/abi.h>

#include <leveret/arg.hpp>
#include <leveret/args.hpp>
#include <leveret/context.hpp>
#include <leveret/decode.hpp>
#include <stdexcept>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// The types of a handler's parameters, without the context.
template <class... P>
struct parameters {
  static constexpr std::size_t kCount = sizeof...(P);
  using values = std::tuple<slot<std::decay_t<P>>...>;
};

/// A parameter of a handler.
struct parameter {
  bool (*read)(reader& in, leveret_value value, void* slot);
  std::string (*type)(int depth);
  bool optional;                           // may be left out although it has no default
  const char* name = nullptr;              // if the registration names the parameters
  std::shared_ptr<const void> fallback{};  // its default, which outlives the registration
  void (*fall_back)(const void* fallback, void* slot) = nullptr;
  std::string (*fallback_json)(const leveret_library& library, const void* fallback) = nullptr;  // see kIsPlainKey

  [[nodiscard]] bool required() const noexcept { return !optional && fallback == nullptr; }
};

/// The parameters of a handler. Created at registration, and then only read, by all threads.
class parameter_list {
 public:
  explicit parameter_list(std::vector<parameter> all) : all_(std::move(all)) {}

  [[nodiscard]] parameter& operator[](std::size_t index) noexcept { return all_[index]; }

  /// Call this after setting the names. Throws std::invalid_argument for empty or equal names.
  void check_names(const std::string& task) {
    named_ = true;
    for (std::size_t i = 0; i < all_.size(); ++i) {
      const std::string_view name = all_[i].name;
      const std::string wrong = "task \"" + task + "\": ";
      if (name.empty()) throw std::invalid_argument(wrong + "argument " + std::to_string(i) + " has an empty name");
      for (std::size_t j = 0; j < i; ++j) {
        if (name == all_[j].name) {
          throw std::invalid_argument(wrong + "two arguments are named \"" + std::string(name) + "\"");
        }
      }
    }
  }

  /// `[{"name":…,"type":…,"required":…}…]`.
  [[nodiscard]] std::string describe_json() const {
    std::string text = "[";
    for (const parameter& each : all_) {
      text += text.size() > 1 ? ",{\"name\":" : "{\"name\":";
      if (each.name != nullptr) {
        append_quoted(text, each.name);
      } else {
        text += "null";
      }
      text += ",\"type\":";
      append_quoted(text, each.type(0));
      text += each.required() ? ",\"required\":true}" : ",\"required\":false}";
    }
    return text + "]";
  }

  /// For a batch task: `describe_value` takes an unknown name for a field of the only argument.
  void allow_fields() noexcept { has_fields_ = true; }

  /// For a limit whose key or cost (`what`) is the parameter `name`: `,"position":…,"default":…`. Throws
  /// std::invalid_argument.
  [[nodiscard]] std::string describe_value(const std::string& task, const char* what, const std::string& name,
                                           const leveret_host* host) const {
    const std::string wrong = "task \"" + task + "\": the " + what + " \"" + name + "\" of its limit ";
    std::size_t i = 0;
    while (i < all_.size() && (all_[i].name == nullptr || name != all_[i].name)) ++i;
    if (i == all_.size() && has_fields_) {
      std::string text = ",\"position\":0,\"field\":";
      append_quoted(text, name);
      return text;
    }
    if (i == all_.size()) {
      throw std::invalid_argument(wrong + "is not the name of an argument; name it with leveret::arg in tasks.add");
    }
    std::string text = ",\"position\":" + std::to_string(i);
    if (all_[i].fallback == nullptr) return text;
    if (all_[i].fallback_json == nullptr) {
      throw std::invalid_argument(wrong + "has a default that is not a number, a text or an enum; leave it out");
    }
    return text + ",\"default\":" + all_[i].fallback_json(*host->library(), all_[i].fallback.get());
  }

  /// Reads arguments from `decoded_arguments`. `slots` has the place for each parameter's value, and `given` an element
  /// for each, all false. Returns false if the arguments do not fit; then `in.why` has the reason.
  [[nodiscard]] bool read(reader& in, const leveret_argument* args, std::size_t count, std::size_t keywords,
                          void* const* slots, bool* given) const {
    if (count == LEVERET_FOREIGN) return read_whole(in, slots, given) && fill(in, slots, given);
    for (std::size_t i = 0; i < all_.size() && i < count; ++i) {
      given[i] = true;
      if (!all_[i].read(in, args[i].value, slots[i])) return wrong_position(in, i);
    }
    if (count > all_.size()) {
      in.why.set("expected " + (all_.empty() ? "none" : "at most " + std::to_string(all_.size())) + ", got " +
                 std::to_string(count));
      return in.why.in_root("args");
    }
    return (keywords == 0 || read_keywords(in, slots, given)) && fill(in, slots, given);
  }

  static bool wrong_position(reader& in, std::size_t index) {
    in.why.in_index(index);
    return in.why.in_root("args");
  }

 private:
  [[nodiscard]] bool read_keywords(reader& in, void* const* slots, bool* given) const {
    leveret_iterator at;
    in.host->begin(in.host->kwargs(in.call), &at);
    leveret_string key;
    leveret_value value;
    while (in.host->next(&at, &key, &value) != 0) {
      const std::string_view name(key.data, key.size);
      std::size_t i = 0;
      while (i < all_.size() && (all_[i].name == nullptr || name != all_[i].name)) ++i;
      bool fits = false;
      if (i == all_.size()) {
        fits = unknown(in);
      } else if (given[i]) {
        fits = in.why.set("given twice, also as args[" + std::to_string(i) + "]");
      } else {
        given[i] = true;
        fits = all_[i].read(in, value, slots[i]);
      }
      if (fits) continue;
      in.why.in_member(name);
      return in.why.in_root("kwargs");
    }
    return true;
  }
  [[nodiscard]] bool unknown(reader& in) const {
    if (all_.empty()) return in.why.set("unknown, the task takes no arguments");
    if (!named_) return in.why.set("unknown, the task's arguments have no names: send them by position");
    std::string known;
    for (const parameter& each : all_) (known += known.empty() ? "" : ", ") += each.name;
    return in.why.set("unknown, the arguments are: " + known);
  }

  /// Sets missing arguments to their defaults.
  [[nodiscard]] bool fill(reader& in, void* const* slots, const bool* given) const {
    for (std::size_t i = 0; i < all_.size(); ++i) {
      const parameter& each = all_[i];
      if (given[i]) continue;
      if (each.fallback != nullptr) {
        each.fall_back(each.fallback.get(), slots[i]);
      } else if (!each.optional) {
        in.why.set(each.name != nullptr ? "missing (" + std::string(each.name) + ")" : std::string("missing"));
        return wrong_position(in, i);
      }
    }
    return true;
  }

  /// For a job from another program, the whole object is the first argument. If two or more are required, each is the
  /// member of its name.
  [[nodiscard]] bool read_whole(reader& in, void* const* slots, bool* given) const {
    leveret_value whole;
    if (all_.empty()) {
      in.why.set("the default task takes no argument");
      return in.why.in_root("job");
    }
    (void)in.host->foreign(in.call, &whole);
    std::size_t required = 0;
    for (const parameter& each : all_) required += each.required() ? 1U : 0U;
    if (required > 1 && named_) return read_members(in, whole, slots, given, required) || in.why.in_root("job");
    given[0] = true;
    if (all_[0].read(in, whole, slots[0])) return true;
    leveret_value member;
    if (named_ && !in.why.inside() && find_member(in, whole, all_[0].name, member)) {
      in.why.set("the parameter \"" + std::string(all_[0].name) +
                 "\" gets the whole object, which does not fit; take a struct, or require two or more parameters");
    }
    return in.why.in_root("job");
  }
  [[nodiscard]] bool read_members(reader& in, leveret_value whole, void* const* slots, bool* given,
                                  std::size_t required) const {
    for (std::size_t i = 0; i < all_.size(); ++i) {
      leveret_value member;
      given[i] = find_member(in, whole, all_[i].name, member);
      if (given[i] ? all_[i].read(in, member, slots[i]) : !all_[i].required()) continue;
      if (!given[i]) {  // with a default, the only required parameter would get the whole object
        in.why.set(required > 2 ? "missing; send this key, or give the parameter a default"
                                : "missing; send this key, or take one struct in which it is optional");
      }
      in.why.in_member(all_[i].name);
      return false;
    }
    return true;
  }
  [[nodiscard]] static bool find_member(reader& in, leveret_value object, std::string_view name, leveret_value& value) {
    leveret_iterator at;
    in.host->begin(object, &at);
    for (leveret_string key; in.host->next(&at, &key, &value) != 0;) {
      if (std::string_view(key.data, key.size) == name) return true;
    }
    return false;
  }

  std::vector<parameter> all_;
  bool named_ = false;
  bool has_fields_ = false;
};

// NOLINTNEXTLINE(modernize-use-string-view): it must have the type of `type_name`
inline std::string bytes_argument_name(int /*depth*/) { return "string or array of integer 0 to 255"; }

template <class P>
[[nodiscard]] parameter describe() {
  using value = std::decay_t<P>;
  constexpr bool kContext = std::is_same_v<value, context>;
  static_assert(!kContext, "leveret: a handler takes leveret::context& as its first parameter, or not at all");
  static_assert(kContext || std::is_default_constructible_v<slot<value>>,
                "leveret: the type of an argument needs a default constructor, or a leveret::conversion, whose `from` "
                "makes its values");
  if constexpr (std::is_default_constructible_v<slot<value>> && !kContext) {
    return {&read_at<slot<value>>, is_bytes<value>::value ? &bytes_argument_name : &type_name<value>,
            is_optional<value>::value};
  } else {
    return {};
  }
}

[[noreturn]] inline void refuse_default(const std::string& task, const char* name, const std::string& range,
                                        const std::string& got) {
  throw std::invalid_argument("task \"" + task + "\": the default of \"" + name + "\" must be " + range + ", not " +
                              got);
}

/// Converts the default of an argument to the type that is stored. Throws std::invalid_argument if the conversion would
/// change the value. A value of another kind does not compile.
template <class Kept, class T>
[[nodiscard]] Kept fitting(const std::string& task, const char* name, const T& value) {
  if constexpr (is_optional<Kept>::value && !is_optional<T>::value && !std::is_same_v<T, std::nullopt_t>) {
    return fitting<typename Kept::value_type>(task, name, value);
  } else if constexpr (std::is_arithmetic_v<Kept> && std::is_enum_v<T> && std::is_convertible_v<T, Kept>) {
    return fitting<Kept>(task, name, +value);
  } else if constexpr (kIsInteger<Kept> && kIsInteger<T>) {
    const bool negative = std::is_signed_v<T> && value < T{};
    const bool fits =
        negative ? std::is_signed_v<Kept> &&
                       static_cast<std::int64_t>(value) >= static_cast<std::int64_t>(std::numeric_limits<Kept>::min())
                 : static_cast<std::uint64_t>(value) <= static_cast<std::uint64_t>(std::numeric_limits<Kept>::max());
    if (!fits) refuse_default(task, name, range_name<Kept>(), std::to_string(value));
    return static_cast<Kept>(value);
  } else if constexpr (std::is_arithmetic_v<Kept>) {
    static_assert(std::is_arithmetic_v<T> && std::is_same_v<Kept, bool> == std::is_same_v<T, bool> &&
                      (kIsReal<Kept> || !std::is_floating_point_v<T>),
                  "leveret: the default has another type than the argument");
    return static_cast<Kept>(value);
  } else {
    // A string can also be made from a view, but only explicitly.
    static_assert(std::is_convertible_v<T, Kept> ||
                      (std::is_same_v<Kept, std::string> && std::is_convertible_v<T, std::string_view>),
                  "leveret: the default does not convert to the argument's type");
    return Kept(value);
  }
}

/// Whether a default of this type can be the key of a limit. Other types may have only a conversion from JSON.
template <class T>
inline constexpr bool kIsPlainKey =
    !has_conversion<T>::value &&
    (kIsInteger<T> || kIsReal<T> || std::is_same_v<T, bool> || std::is_enum_v<T> || std::is_same_v<T, std::string>);
template <class T>
inline constexpr bool kIsPlainKey<std::optional<T>> = kIsPlainKey<T>;

template <class P>
void say(parameter& of, const std::string& /*task*/, const arg& said) {
  of.name = said.name();
}
template <class P, class T>
void say(parameter& of, const std::string& task, const named_value<T>& said) {
  using value = std::decay_t<P>;
  // A view is stored as a string.
  using kept = std::conditional_t<std::is_same_v<value, std::string_view>, std::string, value>;
  of.name = said.name;
  of.fallback = std::make_shared<const kept>(fitting<kept>(task, said.name, said.value));
  if constexpr (kIsPlainKey<kept>) {
    of.fallback_json = [](const leveret_library& library, const void* fallback) {
      return argument_writer::text(library, *static_cast<const kept*>(fallback));
    };
  }
  of.fall_back = [](const void* fallback, void* to) {
    auto& place = *static_cast<slot<value>*>(to);
    if constexpr (is_late<slot<value>>::value) {
      place.made = *static_cast<const kept*>(fallback);
    } else {
      place = *static_cast<const kept*>(fallback);
    }
  };
}

/// The parameters of a task's handler. `said` names all of them or none. Throws std::invalid_argument.
template <class... P, class... Said>
[[nodiscard]] parameter_list describe(const std::string& task, parameters<P...> /*takes*/, const Said&... said) {
  static_assert(sizeof...(Said) == 0 || sizeof...(Said) == sizeof...(P),
                "leveret: name every argument of the handler, or none (leveret::context& is not counted)");
  constexpr bool kNames = ((std::is_same_v<Said, arg> || is_named_value<Said>::value) && ...);
  static_assert(kNames, "leveret: name an argument by leveret::arg(\"width\"), or leveret::arg(\"width\") = 80");
  parameter_list all({describe<P>()...});
  if constexpr (kNames && sizeof...(Said) != 0 && sizeof...(Said) == sizeof...(P)) {
    std::size_t i = 0;
    (say<P>(all[i++], task, said), ...);
    all.check_names(task);
  }
  return all;
}

/// Reads the arguments of an attempt. Returns false if they do not fit; then `in.why` has the reason.
template <class Values, std::size_t... I>
[[nodiscard]] bool read_arguments(reader& in, const parameter_list& all, Values& out,
                                  std::index_sequence<I...> /*each*/) {
  constexpr std::size_t kCount = sizeof...(I);
  std::array<leveret_argument, kCount> args;
  std::size_t keywords = 0;
  const std::size_t count = in.host->decoded_arguments(in.call, args.data(), kCount, &keywords);
  if (count == kCount && keywords == 0) {  // nearly always
    return ((read(in, args[I], std::get<I>(out)) || parameter_list::wrong_position(in, I)) && ...);
  }
  const std::array<void*, kCount + 1> slots{&std::get<I>(out)...};
  std::array<bool, kCount + 1> given{};
  return all.read(in, args.data(), count, keywords, slots.data(), given.data());
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
