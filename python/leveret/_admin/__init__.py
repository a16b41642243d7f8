"""What the command line and the dashboard ask of a broker."""
