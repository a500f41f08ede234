"""A simulated cluster of production nodes, and the configuration that a seed chooses for it."""
