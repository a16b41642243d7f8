/// Signed messages: an HMAC-SHA-256 over everything that determines what a message does. Without a key, nobody can
/// write, change or move a message undetected. contracts/README.md, Signatures, defines the signed bytes.
/// docs/production/security.md says what is not protected.
///
/// A process with keys signs everything that it publishes, and accepts only signed messages.
#pragma once

#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "message/message.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

inline constexpr const char* kHeaderSignature = "x-leveret-signature";  ///< `<key id>:<64 hexadecimal digits>`
inline constexpr const char* kSigningKeysVariable = "LEVERET_SIGNING_KEYS";

class signing_keys {
 public:
  /// Reads `id:secret id:secret …`, separated by white space or commas. The first key signs, and all keys are accepted.
  /// The word `unsigned` in the list also accepts messages without a signature. Throws std::invalid_argument with a
  /// text that never contains a secret.
  explicit signing_keys(std::string_view text);

  /// Sets the signature header, and replaces an existing one.
  void sign(message& m) const;
  void sign_all(settlement& s) const;

  struct verdict {
    const char* reason = nullptr;  ///< of the dead job; null: the signature is valid
    std::string text;
  };
  [[nodiscard]] verdict verify(const message& m) const;

 private:
  struct key {
    std::string id;
    std::string secret;
  };
  [[nodiscard]] static std::string signature(const key& by, const message& m);

  std::vector<key> keys_;  // never empty
  bool take_unsigned_ = false;
};

/// The keys of LEVERET_SIGNING_KEYS. If its value is `@PATH`, they are read from that file. Returns null if the
/// variable is missing or empty. Throws std::invalid_argument.
[[nodiscard]] std::shared_ptr<const signing_keys> signing_keys_of_environment();

/// A transport that signs everything that it publishes, including retries, replays and parts of messages. It marks
/// deliveries without a valid signature: see delivery::refused.
[[nodiscard]] std::unique_ptr<transport> with_signatures(std::unique_ptr<transport> broker,
                                                         std::shared_ptr<const signing_keys> keys);

}  // namespace leveret::core
