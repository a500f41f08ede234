"""The bits of strings."""

from __future__ import annotations

from tests.oracle.words import one_of

WORDS = {
    "bit": one_of(0, 1),
    "offset": one_of(0, 1, 7, 8, 13, 31, 64, 100),
    "place": one_of(0, 3, 9, 60, "#0", "#1", "#3"),
    "unit": one_of("BIT", "BYTE", "bit"),
    "operation": one_of("AND", "OR", "XOR"),
    "width": one_of("u1", "i1", "u4", "i5", "u8", "i8", "u63", "i64"),
    "overflow": one_of("WRAP", "SAT", "FAIL"),
    "amount": one_of(0, 1, -1, 15, -17, 127, 200, 2**62, -(2**62)),
}

COMMANDS = """
GETBIT key offset
GETBIT key junk
BITCOUNT key
BITCOUNT key index index
BITCOUNT key index index unit
BITPOS key bit
BITPOS key bit index
BITPOS key bit index index
BITPOS key bit index index unit
BITPOS key 2
BITOP operation {bits}1 key+
BITOP NOT {bits}1 key
BITOP NOT {bits}1 key key
BITOP junk {bits}1 key
GET {bits}1
BITFIELD key GET width place
BITFIELD key GET u64 0
BITFIELD key OVERFLOW junk
BITFIELD key GET width
BITFIELD_RO key GET width place GET width place
BITFIELD_RO key SET width place 1
"""

CONDITIONAL = """
SETBIT key offset bit
SETBIT key offset 2
SETBIT key -1 bit
BITOP operation key key+
BITFIELD key SET width place amount GET width place
BITFIELD key OVERFLOW overflow INCRBY width place amount INCRBY width place amount
BITFIELD key OVERFLOW overflow SET width place amount
"""
