"""Counters and collections whose concurrent writes merge (CRDTs), and their write path in always-writable buckets.

A typed value is a set of named *elements* in the key's record, each with a dot like a sibling's. The invariants:

- Merging is commutative, associative and idempotent, and ignores types. So hints, repair and backups need no code for
  any type.
- A write removes only the versions that it has seen. A concurrent add wins over a remove.
- Each increment counts exactly once, also across concurrent resets.
- The changes of one request are applied all together or not at all.

Read `elements` first, then `merge` and `sums`. `operation` coordinates a write, and `writes` applies it.

Pure modules: `changes`, `edits`, `elements`, `events`, `merge`, `messages`, `missed_writes`, `removals`, `rescoring`,
`seen`, `shard_resets`, `sketches`, `sorted_sets`, `sums`, `writes`.
"""
