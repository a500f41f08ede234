"""Checks of the guarantees: each one inspects a history or a cluster, and returns violations."""
