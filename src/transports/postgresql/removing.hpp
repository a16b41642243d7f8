/// Cancels jobs, purges queues and revises dead jobs: the transport's functions with the same names. Each works in
/// steps of limited size, and other work runs in between.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "transports/postgresql/driver/requests.hpp"

namespace leveret::core::postgresql {

void cancel(requests& server, std::vector<cancellation> jobs, transport::reply<std::vector<cancel_outcome>> then);
void end_waiting(requests& server, std::vector<waiting_change> changes, transport::reply<std::vector<bool>> then);
void replace_waiting(requests& server, job_replacement what, transport::reply<bool> then);
void erase(requests& server, erasure what, transport::done then);
void purge(requests& server, const std::string& queue, transport::reply<std::uint64_t> then);
void revise_dead(requests& server, const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                 transport::reply<std::uint64_t> then);

}  // namespace leveret::core::postgresql
