#include "transports/stored_headers.hpp"

#include <cstdint>

namespace leveret::core {
namespace {

void put_string(std::string& out, const std::string& s) {
  const auto size = static_cast<std::uint32_t>(s.size());
  for (unsigned shift = 0; shift < 32; shift += 8) out.push_back(static_cast<char>((size >> shift) & 0xffu));
  out += s;
}

bool take_string(std::string_view& from, std::string& out) {
  if (from.size() < 4) return false;
  std::uint32_t size = 0;
  for (unsigned i = 0; i < 4; ++i) size |= static_cast<std::uint32_t>(static_cast<unsigned char>(from[i])) << (8 * i);
  from.remove_prefix(4);
  if (from.size() < size) return false;
  out.assign(from.substr(0, size));
  from.remove_prefix(size);
  return true;
}

}  // namespace

std::string encode_headers(const std::vector<header>& headers) {
  std::string out;
  for (const header& h : headers) {
    put_string(out, h.name);
    put_string(out, h.value);
  }
  return out;
}

std::vector<header> decode_headers(std::string_view blob) {
  std::vector<header> out;
  header h;
  while (take_string(blob, h.name) && take_string(blob, h.value)) out.push_back(h);
  return out;
}

}  // namespace leveret::core
