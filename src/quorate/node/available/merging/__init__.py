"""The merging path: coordinates writes of counters and collections (`values.crdt`). Read `path`, then `operation`."""
