"""Transactions over several registers (`core.transactions`).

`committer` runs one, `recovery` finishes those of other coordinators, and both send their `steps`. At a key's proposer,
the `gate` holds the requests that wait. `backup_pause` stops all of it while a backup copies the stores,
or while `snapshots` pins them for an export.
"""
