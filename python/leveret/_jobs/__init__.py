"""Jobs that were sent: the connection, their state and their results."""
