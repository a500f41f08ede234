"""Fixtures for the tests of nodes."""

from tests.unit.long_commands import pages_per_turn  # noqa: F401
