"""Finds and describes jobs."""
