/// What real workers and the engine of leveret.testing share.
#pragma once

#include "bindings.hpp"
#include "worker/worker.hpp"

namespace leveret::bindings {

/// Reads a leveret._structs.WorkerOptions.
[[nodiscard]] core::worker_options worker_options_of(nb::handle given);
[[nodiscard]] nb::dict counts_to_python(const core::tally& counts);

}  // namespace leveret::bindings
