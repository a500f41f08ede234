"""Bitmaps: strings that are read and changed bit by bit. Bit 0 is the highest bit of the first byte.

Changing bits needs a `conflicts=none` bucket. Elsewhere two concurrent changes would become siblings, and readers would
see the bits of only one.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from quorate.base.failure import Code, CodedError
from quorate.base.reply_codes import VALUE_TOO_LARGE_ADVICE
from quorate.data import slices
from quorate.data.fan_out import for_each
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.session import Session
from quorate.data.transactions.one_key import exclusively
from quorate.data.transactions.runner import atomically
from quorate.data.ttls import BUCKET
from quorate.data.types import strings
from quorate.values.requests import PutRequest

BITOP_NEEDS: Final = "BITOP into one of its sources needs"
_CHUNK_BYTES: Final = 1 << 20
"""How many bytes are scanned between two pauses."""
_FIRST_SEARCH_BITS: Final = 1_024
"""A search doubles this in each step, so that its cost follows the distance to the bit."""
FIELDS_PER_STEP: Final = 1_024


class BitRange(NamedTuple):
    """A range of a string, in bytes or bits. Both ends are inclusive, and negative ones count from the end."""

    first: int = 0
    last: int = -1
    in_bits: bool = False

    def bits(self, size: int) -> range:
        """Return the bit positions of this range in a string of `size` bytes."""
        unit = 1 if self.in_bits else 8
        length = 8 * size // unit
        first, last = [max(0, at + length if at < 0 else at) for at in (self.first, self.last)]
        return range(unit * first, unit * min(last + 1, length))


class Field(NamedTuple):
    """A BITFIELD operation on the integer of `width` bits at `offset`."""

    action: Literal["get", "set", "add"]
    offset: int
    width: int
    signed: bool = False
    amount: int = 0
    overflow: Literal["wrap", "saturate", "fail"] = "wrap"

    @property
    def end_byte(self) -> int:
        return (self.offset + self.width + 7) // 8


def _read_bits(value: bytes | bytearray, offset: int, width: int) -> int:
    """Read `width` bits at `offset` as an unsigned integer. Bits beyond the end of the value are 0."""
    begin, end = offset // 8, (offset + width + 7) // 8
    return int.from_bytes(value[begin:end].ljust(end - begin, b"\0")) >> -(offset + width) % 8 & (1 << width) - 1


def _split_into_chunks(bits: range) -> list[tuple[int, int]]:
    """Split a range of bits into chunks, each an offset and a width."""
    return [(at, min(8 * _CHUNK_BYTES, bits.stop - at)) for at in bits[:: 8 * _CHUNK_BYTES]]


async def count(session: Session, key: Key, span: BitRange) -> int:
    value = await strings.get(session, key) or b""
    total = 0
    for place, chunk in enumerate([] if span.last < span.first < 0 else _split_into_chunks(span.bits(len(value)))):
        if place:
            await session.pause()
        total += _read_bits(value, *chunk).bit_count()
    return total


async def position(session: Session, key: Key, bit: int, span: BitRange, open_ended: bool) -> int:
    """Return the position of the first bit that equals `bit`, or -1. If `open_ended`, treat the string as followed by
    zeros."""
    value = await strings.get(session, key)
    if value is None:
        return -bit
    bits = span.bits(len(value))
    offset, width = bits.start, _FIRST_SEARCH_BITS
    while offset < bits.stop:
        if offset - bits.start >= 8 * _CHUNK_BYTES:
            await session.pause()
        width = min(width, 8 * _CHUNK_BYTES, bits.stop - offset)
        found = _read_bits(value, offset, width) ^ (0 if bit else (1 << width) - 1)
        if found:
            return offset + width - found.bit_length()
        offset, width = offset + width, 2 * width
    return bits.stop if bits and open_ended and not bit else -1


async def apply(session: Session, key: Key, fields: Sequence[Field]) -> list[int | None]:
    """Apply BITFIELD operations. Each returns the old number, the new one for "add", or None if it failed on
    overflow."""
    size = max([field.end_byte for field in fields if field.action != "get"], default=0)
    if not size:
        value = await strings.get(session, key) or b""
        return await slices.collect_in_steps(session, (_read_field(value, field) for field in fields), FIELDS_PER_STEP)
    most = session.database.value_bytes_max
    if size > most:
        limit = f"a value has at most {8 * most} bits. {VALUE_TOO_LARGE_ADVICE}"
        raise CodedError(f"bit offset is not an integer or out of range: {limit}", Code.VALUE_TOO_LARGE)

    async def change(inside: Session) -> list[int | None]:
        value = bytearray((await strings.get(inside, key) or b"").ljust(size, b"\0"))
        restarts_ttl = await _uses_bucket_ttl(inside, key)
        results = await slices.collect_in_steps(
            inside, (_apply_field_operation(value, field) for field in fields), FIELDS_PER_STEP
        )
        await strings.edit(inside, key, lambda _: bytes(value), creates=True, rewrites=restarts_ttl)
        return results

    return await exclusively(session, key, lambda inside: atomically(inside, [key], change))


async def _uses_bucket_ttl(session: Session, key: Key) -> bool:
    """True if the key uses its bucket's TTL, so that even a write that changes no bit changes its expiry."""
    found = await session.get(key)
    expires = any(one.expiry_ms for one in found.siblings)
    return found.own_expiry_ms == BUCKET and (expires or bool(session.store.bucket_properties(key[0]).ttl))


def _read_field(value: bytes | bytearray, field: Field) -> int:
    return _wrap_around(_read_bits(value, field.offset, field.width), field)


def _wrap_around(number: int, field: Field) -> int:
    half = 1 << field.width - 1 if field.signed else 0
    return (number + half) % (1 << field.width) - half


def _apply_field_operation(value: bytearray, field: Field) -> int | None:
    old = _read_field(value, field)
    if field.action == "get":
        return old
    # As in Redis, a negative number that is set in an unsigned field counts as a very large one.
    wanted = old + field.amount if field.action == "add" else field.amount if field.signed else field.amount % (1 << 64)
    new = _wrap_around(wanted, field)
    if new != wanted and field.overflow == "fail":
        return None
    if new != wanted and field.overflow == "saturate":
        most = (1 << field.width - field.signed) - 1
        new = most if wanted > most else _wrap_around(most + 1, field)
    begin, end = field.offset // 8, field.end_byte
    flipped = (old ^ new) % (1 << field.width) << -(field.offset + field.width) % 8
    value[begin:end] = (int.from_bytes(value[begin:end]) ^ flipped).to_bytes(end - begin)
    return new if field.action == "add" else old


async def combine(
    session: Session, target: Key, sources: Sequence[Key], operation: Callable[[int, int], int] | None
) -> int:
    """Store in `target` the AND, OR or XOR of the sources. If `operation` is None, store the NOT of the single source.
    Returns the result's size in bytes."""
    if target in sources:
        require_no_conflicts(session.store, [target], BITOP_NEEDS)
    # For a repeated source, all that matters is whether its count is odd or even. So apply it once or twice.
    times = {key: 2 - count % 2 for key, count in Counter(sources).items()}

    async def fold(session: Session, keys: list[Key], bits: int | None, size: int) -> tuple[int | None, int]:
        unpaused_bytes = 0

        async def add(key: Key) -> None:
            nonlocal bits, size, unpaused_bytes
            value = await strings.get(session, key) or b""
            other, size = int.from_bytes(value, "little"), max(size, len(value))
            for _ in range(times[key]):
                bits = other if bits is None or operation is None else operation(bits, other)
            unpaused_bytes += max(size, _CHUNK_BYTES // 256)
            if unpaused_bytes > _CHUNK_BYTES:
                unpaused_bytes = 0
                await session.pause()

        # The operations are commutative, so the values may arrive in any order. A transaction has them already.
        if session.workspace is None:
            await for_each(session, keys, add)
        else:
            for key in keys:
                await add(key)
        return bits, size

    # Read the sources that cannot join the transaction first, so that the target is read and written atomically.
    inside = [key for key in times if session.is_consensus_key(key) and session.is_consensus_key(target)]
    outside = await fold(session, [key for key in times if not (session.is_consensus_key(key) and inside)], None, 0)

    async def store(session: Session) -> int:
        bits, size = await fold(session, inside, *outside)
        bits = (bits or 0) ^ ((1 << 8 * size) - 1 if operation is None else 0)
        await session.put(PutRequest(*target, bits.to_bytes(size, "little"), delete=not size))
        return size

    return await (atomically(session, [target, *inside], store) if inside else store(session))
