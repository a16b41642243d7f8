"""What knows nothing of tasks: errors, time, ids and configuration."""
