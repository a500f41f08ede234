"""Transactions over several registers (`node.transactions.protocol`).

`committer` runs one, `own_marks` cleans up after it, and `recovery` finishes those of other coordinators. All send
`steps`. At a key's proposer, the `lock_table` holds the requests that wait. `backup_pause` stops all of it while a
backup copies the stores, or while `snapshots` pins them for an export.

Pure modules: `intents`, `messages`, `partial_transactions`, `protocol`, `snapshots`, `traces`.
"""
