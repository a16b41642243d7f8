// Permissions. A user has three patterns for each vhost: configure, write and read. rabbitmqctl set_permissions sets
// them.
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {

// Since RabbitMQ 3.12 the text names the permission: "ACCESS_REFUSED - write access to exchange 'amq.default' in vhost
// '/' refused for user 'u'". Earlier versions only say "access to exchange …". For exchanges, a declaration needs only
// the write permission, because the queue dead-letters to the default exchange. For the queue itself it needs configure
// and read.
std::string access_remedy(std::uint16_t code, std::string_view text, std::string_view permission) {
  if (code != AMQP_ACCESS_REFUSED) return {};
  for (const std::string_view named : {"configure", "write", "read"}) {
    if (text.find(" - " + std::string(named) + " access to") != std::string_view::npos) permission = named;
  }
  if (text.find(" - access to exchange") != std::string_view::npos) permission = "write";
  return "the user of the url needs the " + std::string(permission) +
         " permission for it: rabbitmqctl set_permissions -p VHOST USER CONFIGURE WRITE READ, three patterns of names";
}

namespace {

struct access_check {
  std::string queue;
  std::string name;
  std::function<void(maybe_failure)> then;
};
using checking = std::shared_ptr<access_check>;

void may_not(operation& op, const checking& c, const char* verb, const char* permission, const call_result& r) {
  const std::string remedy = access_remedy(r.code, r.text, permission);
  op.fail({errc::refused, std::string("the user of the url may not ") + verb + " queues like \"" + c->queue + "\": " +
                              r.text + " (" + std::to_string(r.code) + ")" + (remedy.empty() ? "" : "; " + remedy)});
}

void try_write(operation& op, const checking& c) {
  // The broker does not answer a publish, so a refusal appears as the answer to the next call.
  op.publish(c->name);
  amqp_queue_delete_t remove{};
  remove.queue = as_bytes(c->name);
  op.call(AMQP_QUEUE_DELETE_METHOD, &remove, [&op, c](const call_result& r) {
    if (!r.done()) return may_not(op, c, "publish to", "write", r);
    op.finish();
    c->then({});
  });
}

void try_read(operation& op, const checking& c) {
  amqp_basic_get_t get{};
  get.queue = as_bytes(c->name);
  op.call(AMQP_BASIC_GET_METHOD, &get, [&op, c](const call_result& r) {
    if (!r.done()) return may_not(op, c, "consume", "read", r);
    try_write(op, c);
  });
}

}  // namespace

void check_queue_access(operations& ops, const std::string& queue, const std::string& ending,
                        std::function<void(maybe_failure)> then) {
  const auto c = std::make_shared<access_check>(access_check{queue, queue + ending, std::move(then)});
  ops.run(
      "try what this user may do with queue \"" + queue + "\"",
      [c](operation& op) {
        amqp_queue_declare_t declare{};
        declare.queue = as_bytes(c->name);
        declare.exclusive = 1;
        op.call(AMQP_QUEUE_DECLARE_METHOD, &declare, [&op, c](const call_result& r) {
          if (!r.done()) return may_not(op, c, "declare", "configure", r);
          try_read(op, c);
        });
      },
      [c](failure why) { c->then(std::move(why)); });
}

}  // namespace leveret::core::rabbitmq
