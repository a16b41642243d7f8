/// Takes over jobs from the broker next to it, in one transaction: see with_store/sql/hand_overs.hpp.
#pragma once

#include <string>
#include <vector>

#include "message/message.hpp"
#include "transports/parts/part.hpp"
#include "transports/parts/result_store.hpp"

namespace leveret::core {

struct handed_jobs {
  /// Nothing is stored unless each of these keys has no value, or the expected one. Each then gets its new value and
  /// lifetime.
  std::vector<exchanged_value> notes;
  /// Their tokens mean nothing, and all their messages are new ones. These claim no keys. Their queues are declared.
  std::vector<settlement> settlements;
};

namespace parts {

class hand_over_store : public part {
 public:
  /// Answers with nothing if it has stored the jobs. Otherwise it answers for each note with the other value that its
  /// key has, or with an empty text. After a failure they may be stored.
  virtual void hand_over(handed_jobs jobs, reply<std::vector<std::string>> then) = 0;
};

}  // namespace parts
}  // namespace leveret::core
