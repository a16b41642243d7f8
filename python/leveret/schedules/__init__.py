"""Periodic tasks: when they are due, which worker sends them, and their stored state."""
