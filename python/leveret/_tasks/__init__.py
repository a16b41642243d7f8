"""How tasks are declared and sent."""
