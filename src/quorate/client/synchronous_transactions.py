"""Keeps `Transaction` and `TransactionBucket` importable from this module, as in 0.10.0."""

from quorate.client.synchronous import Transaction, TransactionBucket

__all__ = ["Transaction", "TransactionBucket"]
