"""Remembers the ids of recent and replaced writes, to recognise a retry. Read `deduplication` first."""
