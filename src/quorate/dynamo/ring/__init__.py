"""Partitioning and placement: which members store a key (the paper's §4.2, §4.3 and §6.2).

Read `ring` first, then `preference`, which derives each partition's replicas from it, and `view`, which turns those
into the tables that requests use. `claim` and `layout` choose the owners. `buckets` defines N, R and W.

A ring is immutable, and placement is a deterministic function of the ring and N. So nodes with the same ring version
agree on the replicas of every key. The number of partitions never changes. `metadata` changes the ring.

Tests: `tests/guarantees/test_hosts.py`.

To add a bucket property:
1. Declare it for `PROPERTIES` in `buckets`, with the next release's feature level: older nodes reject a ring with an
   unknown field.
2. In that file, add it as the last field of `BucketSettings` (default `None`) and `BucketProperties` (default `UNSET`),
   and to `BucketSettings.over`. These defaults keep it out of the ring and of replies until someone sets it.
3. If requests need it, give it an attribute in `view`, which is compiled.
4. Enforce a rule for writes in `node/common/writes/write_gate.py`. If a change must restart background work on the
   bucket, compare it in `metadata/ring_changes.py`.
5. Run `make docs`.
"""
