"""Transactions over several `conflicts=none` keys, and the snapshots and checks that keep them atomic.

Read `values.transactions.protocol` first, then `committer`. `recovery` finishes the transactions of other coordinators.
`interface.snapshots` serves exports. For the checks that run when replicas are lost, start with
`values.transactions.traces`. Invariants:
- One write of one key, the *primary*, decides a transaction, so any node can finish or abort it.
- A transaction never waits for another while it holds *intents*, its pending writes in the other keys.
- A step is synced before any step on another key relies on it, also with `durability=os`.
- Locks and timeouts only save work. Correctness rests on conditional writes.

Rejected alternatives:
- Transactions only within a `{tag}`. Most queue and lock libraries use keys without one.
- Old versions of each key, for readers. They need a common clock and garbage collection.
- Pops that wait longer at the leader. It would give jobs to a node that has lost power.
- Durable locks, taken before the reads. Every transaction would pay for contention that most never meet.
"""
