"""Transactions in `conflicts=none` buckets.

`runner` reads the keys, runs the operations on copies in a `workspace`, and has `commit` write what the `drafts` have
recorded. `locks` orders the transactions of one node, and `backoff` gives other nodes a turn.
"""
