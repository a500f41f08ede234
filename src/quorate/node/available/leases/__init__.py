"""Mutual exclusion for the commands that cannot merge in an always-writable bucket: pops, GETDEL and edits.

Such a command holds a *quorum lease* on its key, which a majority of the replicas grant. A command that removes data
and returns it to a client is a *take*. The invariants:

- Two conflicting leases on a key are never both confirmed for the same time. A write whose lease was lost has an
  unknown outcome, and its timestamp precedes those of later holders' writes.
- Taken data reaches at most one client. Without a majority, nothing is taken.
- A removal is stored only after the client's node has a copy of the removed data. If the command then fails, that node
  resolves the outcome, or returns the data in its error.
- Plain writes and increments need no lease, so the bucket stays writable.

Read `replica.lease_table` first, then `quorum_lease`. For takes, continue with `origin_nodes` and `values.crdt.takes`.
For moves, read `move_locks`.

Tests: `tests/guarantees/outcomes/test_pops.py`.
"""
