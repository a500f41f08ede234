"""Gives the puts of an MSET one timestamp, and lets readers wait until all are stored. Read `service` first.

Tests: `tests/guarantees/transactions/test_always_writable_keys.py`.
"""
