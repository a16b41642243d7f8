/// libFuzzer's target for the requests that `--health` of a worker without Python reads.
///
///     fuzz/run.py --seconds 60 http
#include <cstdlib>
#include <string_view>

#include "net/http_request.hpp"

namespace {

using namespace leveret::core::net;

void check(bool holds) {
  if (!holds) std::abort();
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const unsigned char* data, std::size_t size) {
  const std::string_view input(reinterpret_cast<const char*>(data), size);
  const http_request whole = read_http_request(input);
  check(whole.is != http_request::form::incomplete || size < kMaxRequestBytes);
  check(whole.method.size() + whole.path.size() + whole.accept.size() <= kMaxRequestBytes);
  check(whole.method.empty() == (whole.is != http_request::form::valid));
  check(whole.path.find_first_of("? \n") == std::string::npos);
  // The answer must not depend on how the network divides the bytes.
  for (const std::size_t cut : {size / 3, size / 2, size - 1}) {
    const http_request early = read_http_request(input.substr(0, cut));
    if (early.is == http_request::form::incomplete) continue;
    check(early.is == whole.is && early.path == whole.path && early.accept == whole.accept);
  }
  return 0;
}
