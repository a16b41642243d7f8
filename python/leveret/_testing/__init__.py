"""The parts of `leveret.testing`: who runs which jobs and gets their errors, and what was sent."""
