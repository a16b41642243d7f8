"""How annotated values become JSON, and back."""
