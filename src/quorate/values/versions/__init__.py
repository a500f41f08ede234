"""Extends the paper's versioning (`dynamo.versions`) with collections, expiry and the detection of retried writes.

Read `algebra` first, then `replica.new_versions`. Invariants:

- `algebra.sync` converges, in whatever order and however often replicas merge.
- A write with a context replaces only what its writer has seen, including other attempts at the same writes.
- Of several attempts at one write, readers see at most one, and none once a later write has replaced any of them.
"""
