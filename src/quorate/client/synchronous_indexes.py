"""Keeps `Index` importable from this module, as in 0.10.0."""

from quorate.client.synchronous import Index

__all__ = ["Index"]
