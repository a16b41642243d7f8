#include "net/http_request.hpp"

#include "base/text.hpp"
#include "base/typed_text.hpp"

namespace leveret::core::net {

http_request read_http_request(std::string_view bytes) {
  using form = http_request::form;
  // A client that speaks TLS may never send a line end.
  if (!bytes.empty() && (bytes.front() < 'A' || bytes.front() > 'Z')) return {form::malformed};
  http_request request{form::valid};
  for (std::string_view rest = bytes.substr(0, kMaxRequestBytes); rest.find('\n') != std::string_view::npos;) {
    std::string_view line = take_until(rest, '\n');
    if (!line.empty() && line.back() == '\r') line.remove_suffix(1);
    if (line.empty()) return request;
    if (request.method.empty()) {
      request.method = take_until(line, ' ');
      std::string_view target = take_until(line, ' ');
      request.path = take_until(target, '?');
      if (line != "HTTP/1.1" && line != "HTTP/1.0") return {form::malformed};
    } else if (lower_case(take_until(line, ':')) == "accept") {
      (request.accept += line) += ',';
    }
  }
  return {bytes.size() < kMaxRequestBytes ? form::incomplete : form::too_long};
}

}  // namespace leveret::core::net
