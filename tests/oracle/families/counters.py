"""Counters: strings that are incremented."""

from tests.oracle.words import one_of

WORDS = {"nonsense": one_of("", "x", " 1", "1_0", "nan", "inf")}
"""Invalid increments. Large fractional numbers are left out, because Redis rounds them to 64 bits and Quorate does
not."""
COMMANDS = """
INCR key
INCR key
DECR key
INCRBY key number
INCRBY key junk
DECRBY key number
INCRBYFLOAT key fraction
INCRBYFLOAT key nonsense
INCR key key
SET key number
SET key fraction
GET key
GET key
"""
