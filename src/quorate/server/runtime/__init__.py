"""A running process: its output, signals, supervisor and event loop."""
