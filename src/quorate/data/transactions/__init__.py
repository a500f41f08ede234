"""Transactions in `conflicts=none` buckets.

`runner` reads the keys, runs the operations on copies in a `workspace`, and has `commit` write what the `drafts` have
recorded. `attempts` repeats it after a lost race, and `locks` orders the transactions of one node. `many_keys` has the
commands that need no copies.
"""
