"""TODO.

Pure modules: `actor`, `context`, `dotted_version_vectors`, `hybrid_logical_clock`, `last_write_wins`, `record`,
`record_types`, `version_vectors`, `write_rules`.
"""
