"""The simulated network between nodes."""
