/// Leaders on RabbitMQ, chosen by the order of messages in the stream `leveret.leaders`, which is the same for all
/// readers. The leader in a role gives a sign of life about once a second. If none has come for a while, other
/// transports try to lead. At first each sign is a message. After a few seconds the signs are beats of a pulse
/// (pulse.hpp), and the leader publishes only once a minute, for new readers.
///
/// A message contains the last place in the stream that its sender had read. It is valid if no other valid message lies
/// between that place and itself. So if two transports want to lead at the same time, the first one does, and one that
/// was stopped in between does not. A sender leads for a certain time from the moment when it sent the message, and the
/// others wait for the same time from the moment when they read it. So two never lead at the same time, and no clocks
/// are compared. A beat extends that time only if the broker counts it before the time is over. Used on the I/O thread
/// only.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "transports/rabbitmq/streams/control.hpp"
#include "transports/rabbitmq/streams/pulse.hpp"

namespace leveret::core::rabbitmq {

class leaders {
 public:
  using reply = std::function<void(bool, maybe_failure)>;

  /// The id uses the system's random source, because two transports with the same seed must not get the same id.
  leaders(reactor& r, link& consuming, control& c, const loop& l)
      : reactor_(r), control_(c), pulse_(r, consuming), me_(make_message_id(l.wall(), system_random())) {}

  void lead(const std::string& role, reply then);
  void stop(const std::string& role, control::done then);
  /// Gives up leading in all roles.
  void stop_all();
  void close();

 private:
  using time = reactor::clock::time_point;
  struct role {
    std::string leader;                  // empty: none
    std::int64_t place = -1;             // of the last valid message
    bool pulses = false;                 // that message says that the leader has a pulse
    time read;                           // when the leader's last sign was read
    std::optional<std::uint32_t> beats;  // of its pulse
    time looked;                         // when that number was asked for
    bool looking = false;
    time asked;            // the last call of `lead`
    time since;            // when this transport began to lead
    time led;              // when it sent its last valid sign
    time sent;             // when it sent its last message
    bool sending = false;  // a message has not been read back yet
    std::vector<reply> asking;
  };

  void follow();
  void begin();
  void take(const incoming& m, std::int64_t place);
  void ask(const std::string& name, role& r);
  /// `known`: signs of the leader up to this time are known.
  void decide(const std::string& name, role& r, time known);
  void beat();
  void watch_pulse();
  [[nodiscard]] bool leads(const role& r) const;
  void sent(const std::string& name, time when, const maybe_failure& why);
  void answer(role& r, const maybe_failure& why = {});
  void tell(const std::string& name, const std::string& leader, bool pulses, control::done then);

  reactor& reactor_;
  control& control_;
  pulse pulse_;
  const std::string me_;
  std::shared_ptr<stream_reader> reader_;
  time last_beat_;
  bool watches_pulse_ = false;
  bool current_ = false;  // all recent messages have been read
  maybe_failure late_;    // why not
  std::int64_t read_up_to_ = -1;
  std::map<std::string, role> roles_;
};

}  // namespace leveret::core::rabbitmq
