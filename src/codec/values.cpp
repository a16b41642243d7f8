/// Values: the reading functions of the C ABI, on the tape of a parsed line. A value without a document
/// (`leveret_value{}`) reads as null.
#include "codec/values.hpp"

#include <algorithm>
#include <type_traits>

#include "codec/codec.hpp"
#include "codec/packed_array.hpp"
#include "codec/scanner.hpp"
#include "codec/text_buffer.hpp"

namespace leveret::core {

namespace dom = simdjson::dom;

namespace {

/// `[[],{}]`, parsed once and never freed, because threads may still read it while the process ends.
struct empties {
  dom::parser parser;
  leveret_value array{};
  leveret_value object{};

  empties() {
    const std::string text = "[[],{}]" + std::string(simdjson::SIMDJSON_PADDING, '\0');
    if (parser.parse(text.data(), 7, false).error() != simdjson::SUCCESS) return;
    array = to_value(parser.doc, tape::kRoot + 1);
    object = to_value(parser.doc, tape(parser.doc).after(tape::kRoot + 1));
  }
};
const empties& the_empties() {
  static const empties* const instance = new empties;
  return *instance;
}

tape tape_of(const void* document) noexcept { return tape(*static_cast<const dom::document*>(document)); }
/// In place of a type of the tape: a row or a number of a packed array.
constexpr char kPacked = 'p';

char type_of(leveret_value value) noexcept {
  if (packed_part::is_inside(value)) return kPacked;
  return value.document == nullptr ? 'n' : tape_of(value.document).type(value.index);
}

/// The words of a leveret_iterator. They are read and written one by one, because copying all four at the same time
/// waits for the store buffer, which costs 10 ns for each element.
enum word : std::size_t {
  kDocument,
  kAt,
  kEnd,  ///< index of the closing bracket
  kType  ///< '[', '{' or kPacked
};
static_assert(sizeof(std::size_t) == sizeof(const void*));

const void* document_of(const leveret_iterator& iterator) noexcept {
  const void* document;
  std::memcpy(static_cast<void*>(&document), &iterator.opaque[kDocument], sizeof document);
  return document;
}

/// Null unless the value is inside a packed array.
[[gnu::noinline]] leveret_argument unpacked(leveret_value value) noexcept {
  const std::optional<packed_part> part = packed_part::is_inside(value) ? packed_part::of(value) : std::nullopt;
  return part ? part->decoded() : leveret_argument{};
}

/// Reads a number of a packed array, by the rules of `get_integer`, `get_unsigned` and `get_double`.
template <class Number>
[[gnu::noinline]] int get_packed(leveret_value value, Number* out) {
  const leveret_argument number = unpacked(value);
  if (number.kind == LEVERET_INTEGER && (std::is_signed_v<Number> || number.as.integer >= 0)) {
    *out = static_cast<Number>(number.as.integer);
  } else if (number.kind == LEVERET_UNSIGNED && !std::is_same_v<Number, std::int64_t>) {
    *out = static_cast<Number>(number.as.wide);
  } else if (number.kind == LEVERET_DOUBLE && std::is_same_v<Number, double>) {
    *out = static_cast<Number>(number.as.real);
  } else {
    return 0;
  }
  return 1;
}

leveret_kind kind_of(leveret_value value) {
  switch (type_of(value)) {
    case kPacked:
      return unpacked(value).kind;
    case '[':
      return LEVERET_ARRAY;
    case '{':
      return packed_part::of(value) ? LEVERET_ARRAY : LEVERET_OBJECT;
    case 'l':
      return LEVERET_INTEGER;
    case 'u':
      return LEVERET_UNSIGNED;
    case 'd':
      return LEVERET_DOUBLE;
    case '"':
      return LEVERET_STRING;
    case 't':
    case 'f':
      return LEVERET_BOOLEAN;
    default:
      return LEVERET_NULL;
  }
}

int get_integer(leveret_value value, std::int64_t* out) {
  if (type_of(value) != 'l') return get_packed(value, out);
  *out = tape_of(value.document).integer(value.index);
  return 1;
}

int get_unsigned(leveret_value value, std::uint64_t* out) {
  const char type = type_of(value);
  if (type != 'u' && type != 'l') return get_packed(value, out);
  const tape nodes = tape_of(value.document);
  if (type == 'l' && nodes.integer(value.index) < 0) return 0;
  *out = nodes.uinteger(value.index);
  return 1;
}

int get_double(leveret_value value, double* out) {
  switch (type_of(value)) {
    case 'd':
      *out = tape_of(value.document).real(value.index);
      return 1;
    case 'l':
      *out = static_cast<double>(tape_of(value.document).integer(value.index));
      return 1;
    case 'u':
      *out = static_cast<double>(tape_of(value.document).uinteger(value.index));
      return 1;
    default:
      return get_packed(value, out);
  }
}

int get_boolean(leveret_value value, int* out) {
  const char type = type_of(value);
  if (type == kPacked && kind_of(value) == LEVERET_BOOLEAN) {
    *out = unpacked(value).as.truth;
    return 1;
  }
  if (type != 't' && type != 'f') return 0;
  *out = type == 't' ? 1 : 0;
  return 1;
}

int get_string(leveret_value value, leveret_string* out) {
  if (type_of(value) != '"') return 0;
  const std::string_view text = tape_of(value.document).string(value.index);
  *out = {text.data(), text.size()};
  return 1;
}

std::size_t size_of(leveret_value value) {
  const char type = type_of(value);
  if (const auto part = type == '[' ? std::nullopt : packed_part::of(value)) return part->size();
  return type == '[' || type == '{' ? tape_of(value.document).count(value.index) : 0;
}

int copy_numbers(leveret_value array, char kind, std::size_t width, void* out) {
  const std::optional<packed_part> part = packed_part::of(array);
  return part && part->copy(kind, width, out) ? 1 : 0;
}

void begin(leveret_value value, leveret_iterator* out) {
  const char type = type_of(value);
  std::memcpy(&out->opaque[kDocument], static_cast<const void*>(&value.document), sizeof value.document);
  out->opaque[kAt] = 0;
  out->opaque[kEnd] = 0;
  out->opaque[kType] = static_cast<unsigned char>(type);
  if (const auto part = type == '[' ? std::nullopt : packed_part::of(value)) {
    out->opaque[kAt] = part->element(0).index;
    out->opaque[kEnd] = part->element(part->size()).index;
    out->opaque[kType] = kPacked;
  } else if (type == '[' || type == '{') {
    out->opaque[kAt] = value.index + 1;
    out->opaque[kEnd] = tape_of(value.document).behind(value.index) - 1;
  }
}

int next(leveret_iterator* iterator, leveret_string* key, leveret_value* out) {
  std::size_t at = iterator->opaque[kAt];
  if (at >= iterator->opaque[kEnd]) return 0;
  const void* const document = document_of(*iterator);
  const tape nodes = tape_of(document);
  if (iterator->opaque[kType] == '{') {
    if (key != nullptr) {
      const std::string_view name = nodes.string(at);
      *key = {name.data(), name.size()};
    }
    ++at;
  } else if (key != nullptr) {
    *key = {nullptr, 0};
  }
  *out = {document, at};
  iterator->opaque[kAt] = iterator->opaque[kType] == kPacked ? at + packed_part::kNext : nodes.after(at);
  return 1;
}

bool needs_escapes(std::string_view text) noexcept { return json::plain_bytes(text) < text.size(); }

/// Writes integers and plain strings directly, because most arguments consist of them.
inline void append_leaf(text_buffer& out, const tape& nodes, std::size_t at, std::string& scratch) {
  if (nodes.type(at) == 'l') {
    out.append_integer(nodes.integer(at));
  } else if (nodes.type(at) == '"' && !needs_escapes(nodes.string(at))) {
    out.push('"');
    out.append(nodes.string(at));
    out.push('"');
  } else {
    scratch.clear();
    append_scalar(scratch, nodes, at);
    out.append(scratch);
  }
}

/// Recursive. The depth of a line limits it.
void append_container(text_buffer& out, const tape& nodes, std::size_t at, std::string& scratch) {
  const char type = nodes.type(at);
  const std::size_t end = nodes.behind(at) - 1;
  out.push(type);
  for (std::size_t child = at + 1; child < end; child = nodes.after(child)) {
    if (child != at + 1) out.push(',');
    if (type == '{') {
      append_leaf(out, nodes, child++, scratch);
      out.push(':');
    }
    nodes.is_container(child) ? append_container(out, nodes, child, scratch) : append_leaf(out, nodes, child, scratch);
  }
  out.push(type == '[' ? ']' : '}');
}

void decode(const tape& nodes, leveret_argument& argument) noexcept {
  const std::size_t at = argument.value.index;
  argument.kind = kind_of(argument.value);
  switch (argument.kind) {
    case LEVERET_INTEGER:
      argument.as.integer = nodes.integer(at);
      break;
    case LEVERET_UNSIGNED:
      argument.as.wide = nodes.uinteger(at);
      break;
    case LEVERET_DOUBLE:
      argument.as.real = nodes.real(at);
      break;
    case LEVERET_BOOLEAN:
      argument.as.truth = nodes.type(at) == 't' ? 1 : 0;
      break;
    case LEVERET_STRING: {
      const std::string_view text = nodes.string(at);
      argument.as.string = {text.data(), text.size()};
      break;
    }
    case LEVERET_NULL:
    case LEVERET_ARRAY:
    case LEVERET_OBJECT:
      break;
  }
}

}  // namespace

std::size_t tape::count_slowly(tape nodes, std::size_t at) noexcept {
  std::size_t values = 0;
  for (std::size_t each = at + 1; each + 1 < nodes.behind(at); each = nodes.after(each)) ++values;
  return nodes.type(at) == '{' ? values / 2 : values;
}

void append_scalar(std::string& out, const tape& nodes, std::size_t at) {
  switch (nodes.type(at)) {
    case 'l':
      json::append_integer(out, nodes.integer(at));
      break;
    case 'u':
      json::append_unsigned(out, nodes.uinteger(at));
      break;
    case 'd':
      json::append_double(out, nodes.real(at));
      break;
    case '"':
      json::append_string(out, nodes.string(at));
      break;
    case 't':
      out.append("true");
      break;
    case 'f':
      out.append("false");
      break;
    default:
      out.append("null");
  }
}

leveret_value empty_array() { return the_empties().array; }
leveret_value empty_object() { return the_empties().object; }

std::size_t read_arguments(const decoded_job& job, leveret_value* values, std::size_t most,
                           std::size_t* keywords) noexcept {
  if (job.has_whole()) return LEVERET_FOREIGN;
  *keywords = tape_of(job.kwargs.document).count(job.kwargs.index);
  const tape nodes = tape_of(job.args.document);
  const std::size_t count = nodes.count(job.args.index);
  std::size_t at = job.args.index + 1;
  for (std::size_t i = 0; i < count && i < most; ++i) {
    values[i] = {job.args.document, at};
    at = nodes.after(at);
  }
  return count;
}

leveret_argument decode_value(leveret_value value) noexcept {
  leveret_argument decoded{};
  decoded.value = value;
  decode(tape_of(value.document), decoded);
  return decoded;
}

std::size_t decode_arguments(const decoded_job& job, leveret_argument* arguments, std::size_t most,
                             std::size_t* keywords) noexcept {
  if (job.has_whole()) return LEVERET_FOREIGN;
  *keywords = tape_of(job.kwargs.document).count(job.kwargs.index);
  const tape nodes = tape_of(job.args.document);
  const std::size_t count = nodes.count(job.args.index);
  std::size_t at = job.args.index + 1;
  for (leveret_argument* to = arguments; to != arguments + std::min(count, most); ++to) {
    to->value = {job.args.document, at};
    if (nodes.type(at) == 'l') {
      to->kind = LEVERET_INTEGER;
      to->as.integer = nodes.integer(at);
      at += 2;
    } else {
      decode(nodes, *to);
      at = nodes.after(at);
    }
  }
  return count;
}

void set_value_functions(leveret_host& host) noexcept {
  host.kind = kind_of;
  host.get_integer = get_integer;
  host.get_unsigned = get_unsigned;
  host.get_double = get_double;
  host.get_boolean = get_boolean;
  host.get_string = get_string;
  host.size_of = size_of;
  host.begin = begin;
  host.next = next;
  host.copy_numbers = copy_numbers;
}

std::string to_json(leveret_value value) {
  if (value.document == nullptr) return "null";
  const tape nodes = tape_of(value.document);
  std::string out;
  if (packed_part::is_inside(value)) {
    if (const auto part = packed_part::of(value)) part->append_json(out);
  } else if (nodes.is_container(value.index)) {
    text_buffer text;
    append_container(text, nodes, value.index, out);
    out = text.view();
  } else {
    append_scalar(out, nodes, value.index);
  }
  return out;
}

}  // namespace leveret::core
