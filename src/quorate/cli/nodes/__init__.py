"""Commands that run nodes: up, start and doctor."""
