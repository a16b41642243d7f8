"""The limits of a broker, their keys, numbers and permits."""
