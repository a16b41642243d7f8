"""The queues of a broker, their counts and their workers."""
