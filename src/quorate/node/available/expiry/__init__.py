"""Coordinates a change of a TTL (`values.expiry`) in an always-writable bucket. Read `operation` first."""
