"""Data versioning (the paper's §4.4): how writes are ordered and merged.

Read `record_types` and `dotted_version_vectors` first. `dynamo.store` applies them to a replica's records.
`values` is the interface through which the package `node` adds other kinds of values. Invariants:

- Each write has an id, its *dot*, and no dot is ever issued twice (`actor`, `epochs`).
- A write replaces only versions that its writer or its coordinator has seen. Concurrent writes become siblings.
- Replicas that have received the same writes hold the same bytes, in whatever order the writes arrived.

Tests: `tests/guarantees/unseen_writes/test_contexts.py`, `tests/guarantees/acknowledged_writes/test_restored_disks.py`.

Rejected alternatives:
- Timestamps alone. The fastest clock wins, even over writes that saw its value.
- Keep all siblings in `lww` buckets, and choose on read. The bucket would store and send up to 100 values to return
  one.
- Sync every write, so that no dot is forgotten. Correctness would cost as much as `durability=fsync`.
"""
