"""Writes of counters and collections, which merge when they are concurrent (CRDTs).

Read `writes` first, then `events` and `sums`. Invariants:

- A write removes only the versions that it has seen. A concurrent add wins over a remove.
- Each increment counts exactly once, also across concurrent resets.
- The changes of one request are applied all together or not at all.
"""
