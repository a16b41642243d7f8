/// Changes and reads gates: the functions of gate_store.hpp with the same names. sql/gates/ has the server's side.
#pragma once

#include <vector>

#include "transports/postgresql/driver/requests.hpp"

namespace leveret::core::postgresql {

void change_gates(requests& server, gate_changes changes, transport::reply<gate_answer> then);
void read_gates(requests& server, gate_query query, transport::reply<std::vector<gate_info>> then);
void read_entries(requests& server, entry_query query, transport::reply<entry_page> then);

}  // namespace leveret::core::postgresql
