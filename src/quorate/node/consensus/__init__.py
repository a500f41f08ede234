"""Consensus for `conflicts=none` buckets: each key is a *register* that a majority of its replicas changes by CASPaxos.

Read `registers` first, then `proposer` and `acceptor`. Invariants:

- A register's decided values form one sequence, and clients see only decided values.
- The record is the register's whole state. Of two copies, the one with the higher ballot wins.
- A replica that may have forgotten its votes abstains until it has recovered (`votes`).
- A forwarded write runs at most once (`completions`).

Pure modules: `completions`, `messages`, `register_types`, `register_values`, `registers`.
"""
