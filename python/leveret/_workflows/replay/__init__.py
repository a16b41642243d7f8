"""Whether a call returns a stored value, raises a stored error, runs, or fails as diverged."""
