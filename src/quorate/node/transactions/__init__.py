"""Transactions over several registers, and the snapshots and checks that keep them whole.

Read `protocol` first, then `committer`. `recovery` finishes the transactions of other coordinators. `snapshots` serves
exports. `traces` leads to the checks that run when replicas are lost. Invariants:

- One write of the primary key decides a transaction, so any node can finish or abort it.
- A transaction never waits for another while it holds intents.
- With `sync_transactions`, a step is synced before any step on another key relies on it.
- Locks and timeouts only save work. Correctness rests on conditional writes.

Pure modules: `intent_types`, `intents`, `messages`, `partial_transactions`, `protocol`, `snapshots`, `traces`.
"""
