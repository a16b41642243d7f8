"""How a running job stores its steps, waits, and has children."""
