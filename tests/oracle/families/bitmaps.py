"""Commands on the bits of strings."""

from tests.oracle.words import one_of

WORDS = {
    # Bitmaps use separate keys, because changed bits could spell numbers that only Redis parses, such as "0x1".
    "bits": one_of("{bits}2", "{bits}3", "{bits}4"),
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
SET bits value
SET bits value
GET bits
DEL bits
BITCOUNT key
BITOP operation {bits}1 key bits
GETBIT bits offset
GETBIT bits junk
BITCOUNT bits
BITCOUNT bits index index
BITCOUNT bits index index unit
BITPOS bits bit
BITPOS bits bit index
BITPOS bits bit index index
BITPOS bits bit index index unit
BITPOS bits 2
BITOP operation {bits}1 bits+
BITOP NOT {bits}1 bits
BITOP NOT {bits}1 bits bits
BITOP junk {bits}1 bits
GET {bits}1
BITFIELD bits GET width place
BITFIELD bits GET u64 0
BITFIELD bits OVERFLOW junk
BITFIELD bits GET width
BITFIELD_RO bits GET width place GET width place
BITFIELD_RO bits SET width place 1
SETBIT bits offset bit
SETBIT bits offset 2
SETBIT bits -1 bit
BITFIELD bits SET width place amount GET width place
BITFIELD bits OVERFLOW overflow INCRBY width place amount INCRBY width place amount
BITFIELD bits OVERFLOW overflow SET width place amount
"""

CONDITIONAL = """
BITOP operation bits bits+
"""
