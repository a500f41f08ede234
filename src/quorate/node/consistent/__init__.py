"""Buckets with `conflicts=none`, in which a majority of a key's replicas decides each write.

Read `groups` first, which gives each set of replicas a leader and a short log. `watches` and `transactions` build on
it. `values.consensus` defines how requests change the records.

Tests: `tests/guarantees/transactions/`.
"""
