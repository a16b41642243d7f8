/// Takes over jobs from RabbitMQ: see parts/hand_over_store.hpp. handing_over.sql has the server's side.
#pragma once

#include <string>
#include <vector>

#include "transports/postgresql/driver/requests.hpp"

namespace leveret::core::postgresql {

void hand_over(requests& server, handed_jobs jobs, transport::reply<std::vector<std::string>> then);

}  // namespace leveret::core::postgresql
