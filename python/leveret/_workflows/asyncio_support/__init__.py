"""What the event loop did around the calls of a job."""
