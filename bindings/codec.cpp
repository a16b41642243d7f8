/// Checks lines from other programs by the wire contract: `leveret send --from`.
#include "codec/codec.hpp"

#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/vector.h>

#include <algorithm>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "codec/json_fields.hpp"
#include "codec/scanner.hpp"
#include "codec/shortened.hpp"
#include "encode.hpp"
#include "gil.hpp"

namespace leveret::bindings {
namespace {

nb::object describe(const core::refused_line& why) {
  return nb::make_tuple(core::to_string(why.code), lossy_text(why.text));
}

/// Whether the key looks like a misspelt "task": the same letters in another order, or with capitals.
bool is_nearly_task(std::string key) {
  for (char& c : key) c = static_cast<char>(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
  std::sort(key.begin(), key.end());
  return key == "akst";
}

/// Adds the unknown members of a job, which are not in `fields`. Adds "task" if only that is missing. An object without
/// `task` that looks different belongs to another program, with members of its own. Returns whether the line is a job
/// without a retry count.
bool lacks_count(std::string_view line, const std::vector<std::string>& fields, std::vector<std::string>& unknown) {
  bool job = false;
  bool counted = false;
  bool called = false;
  std::vector<std::string> strange;
  for (core::json::member_scanner members(line); members.next();) {
    const std::string& key = members.key();
    job = job || key == "task";
    counted = counted || key == "retry_count";
    called = called || key == "args" || key == "kwargs";
    if (std::find(fields.begin(), fields.end(), key) == fields.end()) strange.push_back(key);
  }
  if (!job && called && strange.empty()) unknown.emplace_back("task");
  for (std::string& key : strange) {
    if (job || is_nearly_task(key)) unknown.push_back(std::move(key));
  }
  return job && !counted && line.find('}') != std::string_view::npos;
}

/// Prepares lines of a file that a person wrote: each job gets a retry count. Returns the lines up to the first invalid
/// one, their number, the unknown members of the invalid one, and why it is refused or None.
nb::tuple job_lines(std::string_view data, const std::vector<std::string>& fields) {
  core::line_codec codec;
  core::refused_line why;
  std::vector<std::string> unknown;
  std::string out;
  std::uint64_t jobs = 0;
  bool good = true;
  {
    const gil_released released;
    out.reserve(data.size() + 1);
    while (good && unknown.empty() && !data.empty()) {
      const std::string_view line = core::json::take_line(data);
      const std::size_t start = out.size();
      out.append(line);
      if (lacks_count(line, fields, unknown)) out.insert(out.rfind('}'), R"(,"retry_count":0)");
      good = codec.check(std::string_view(out).substr(start), why);
      out.push_back('\n');
      if (good && unknown.empty()) ++jobs;
    }
  }
  return nb::make_tuple(bytes_of(out), jobs, unknown, good ? nb::none() : describe(why));
}

}  // namespace

void init_codec(nb::module_& m) {
  m.def("packs_array", &encoder::packs, nb::arg("elements"), nb::arg("size"), nb::arg("can_pack"),
        "Whether to pack an array of the value that is being written. Raises TypeError if it has no room.");
  m.def(
      "shortened_line",
      [](const nb::bytes& line) {
        std::string out;
        core::append_shortened(out, bytes_view(line));
        return nb::bytes(out.data(), out.size());
      },
      nb::arg("line"), "Returns a large job with only the start and the size of its values, and others as they are.");
  m.def(
      "shortened_value", [](const nb::bytes& json) { return core::shortened_value(bytes_view(json)); }, nb::arg("json"),
      "Returns JSON with only the start and the size of its long parts.");
  m.def(
      "check_line",
      [](const nb::bytes& line) -> nb::object {
        core::line_codec codec;
        core::refused_line why;
        if (codec.check(bytes_view(line), why)) return nb::none();
        return describe(why);
      },
      nb::arg("line"), nb::sig("def check_line(line: bytes) -> tuple[str, str] | None"),
      "Returns None if a worker would accept this line, which has no newline. Otherwise returns the contract's code "
      "and a text.");
  m.def(
      "job_lines",
      [](const nb::bytes& data, const std::vector<std::string>& fields) { return job_lines(bytes_view(data), fields); },
      nb::arg("data"), nb::arg("fields"),
      nb::sig("def job_lines(data: bytes, fields: list[str]) -> tuple[bytes, int, list[str], tuple[str, str] | None]"),
      "Prepares lines of a file for sending, and adds `retry_count` where it is missing. Returns the lines before the "
      "first invalid one, their number, the members of the invalid line that are not in `fields`, and why it is "
      "refused. Releases the GIL.");
}

}  // namespace leveret::bindings
