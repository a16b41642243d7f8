/// The extension module `leveret._core`. Each subject has its own file.
#include "bindings.hpp"

NB_MODULE(_core, m) {
  using namespace leveret::bindings;
  // An app exists as long as its module. When the interpreter ends, it may destroy objects in any order or not at all,
  // which is not a reason for a warning.
  nanobind::set_leak_warnings(false);
  m.doc() = "The native half of leveret: private, use the names of the package `leveret`.";
  init_errors(m);
  init_signature(m);
  init_codec(m);
  init_sent_queue(m);
  init_client(m);
  init_jobs(m);
  init_handlers(m);
  init_worker(m);
  init_testing(m);
  init_pool_child(m);
  init_upkeep(m);
  init_postgresql(m);
  init_host(m);
}
