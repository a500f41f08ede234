"""The records of consensus keys, and what requests do to them.

A majority of a key's replicas decides each write (`node.consistent.groups`). Read `records` first, then
`next_values`. Invariants:

- A key's decided values form one sequence, and clients see only decided values.
- The record is the key's whole state. Of two copies, the one with the higher ballot wins.
- A replica that may have forgotten its votes abstains until it has recovered (`node.consistent.votes`).
- A forwarded write runs at most once (`completions`).
"""
