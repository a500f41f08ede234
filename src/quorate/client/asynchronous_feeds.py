"""Keeps `Changes` importable from this module, as in 0.10.0."""

from quorate.client.asynchronous_indexes import Changes

__all__ = ["Changes"]
