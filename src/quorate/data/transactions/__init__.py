"""Runs commands, `MULTI` and scripts as optimistic transactions in `conflicts=none` buckets.

Read `runner` first. It reads the keys, runs the operations on copies (`data.workspaces`), and commits their changes.
`attempts` retries after a lost race, and `data.key_locks` orders the transactions of one node. `many_keys` has the
commands that need no copies, and `uncontended` a shortcut for the items of tables. A Redis transaction whose keys are
all in one replica group first goes to that group's leader (`outbox`, `at_leader`), where it cannot lose a race.
`one_key` runs a key transaction in the same way, but commits at the key's coordinator.

A transaction has no effect outside its workspace before it commits, and commits only if every key that it used still
has the version that it read.
"""
