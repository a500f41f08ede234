"""Keeps `from quorate.core.ports import Space` working."""

from quorate.base.ports import Space

__all__ = ["Space"]
