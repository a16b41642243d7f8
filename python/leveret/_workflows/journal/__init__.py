"""What a job has stored, and how a run adds to it."""
