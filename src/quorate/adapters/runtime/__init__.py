"""The clock, randomness and scheduler of a real process. All are in `system`."""
