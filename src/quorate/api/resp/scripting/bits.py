"""The operations of Lua's library `bit`, which Redis offers to scripts. Lua 5.1 has no bitwise operators."""

from typing import Final

_UINT32_MASK: Final = (1 << 32) - 1


def run_bit_operation(name: bytes, left: float, right: float) -> int:
    """Run an operation of Lua's library `bit`, on 32 bits with a signed result."""
    one = int(left) & _UINT32_MASK
    other = int(right) & _UINT32_MASK
    by = other & 31
    match name:
        case b"band":
            one &= other
        case b"bor":
            one |= other
        case b"bxor":
            one ^= other
        case b"bnot":
            one = ~one
        case b"lshift":
            one <<= by
        case b"rshift":
            one >>= by
        case b"arshift":
            one = (one - ((one & 1 << 31) << 1)) >> by
        case b"rol":
            one = one << by | one >> (32 - by)
        case b"ror":
            one = one >> by | one << (32 - by)
        case b"bswap":
            one = int.from_bytes(one.to_bytes(4, "little"), "big")
    one &= _UINT32_MASK
    return one - ((one & 1 << 31) << 1)
