"""The background tasks and plumbing of a node's process: logs, signals, compaction and the watch over its disk."""
