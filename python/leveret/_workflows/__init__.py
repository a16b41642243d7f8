"""How a running job keeps its steps, waits, and has children."""
