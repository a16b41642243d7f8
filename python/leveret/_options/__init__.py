"""The settings of tasks and of sends, checked."""
