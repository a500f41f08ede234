"""Implements the clock, randomness and scheduler ports for a real process, in `system`."""
