"""How a worker process runs a Python task."""
