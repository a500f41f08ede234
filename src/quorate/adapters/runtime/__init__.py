"""The clock, randomness and scheduler of a real process. Start with `system`, which implements those ports."""
