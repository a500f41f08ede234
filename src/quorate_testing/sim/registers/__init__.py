"""Checks the linearizability of single registers (Herlihy and Wing, TOPLAS 1990).

`history` defines the operations. `zones` checks writes of unique values in O(n log n). `search` also handles
compare-and-set, within a bound. `from_history` measures how often ordinary keys were linearizable, which the store does
not guarantee. `metadata` checks the ring and bucket settings, which must be linearizable.
"""
