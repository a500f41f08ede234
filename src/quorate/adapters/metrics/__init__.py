"""Exports a node's metrics to Prometheus. Start with `series`, which declares every metric once."""
