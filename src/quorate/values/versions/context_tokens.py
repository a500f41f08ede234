"""Context tokens: the opaque form in which clients receive a `Context`, and pass it back with a put.

A token is base64url, without padding, of: version (1 byte) ‖ msgpack of the context ‖ xxh32 of both. The checksum
detects truncated tokens, and is not a signature. The empty context is the empty token. A get of an absent key still
returns a token that is not empty. Some HTTP clients drop empty headers, and the put would then have no context, and
replace everything. In version 2, the msgpack is compressed with zlib, so that many counter totals fit into a header.

Invariants:
- Every token that is encoded can be decoded, and its length is checked before decoding.
- A context that is too large loses its oldest actors and operation ids. A put with such a context may leave an extra
  sibling, but cannot lose a write.

Rejected: keeping contexts on the node, because every node must accept every context, even after a restart.
"""

import zlib
from binascii import a2b_base64, b2a_base64
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh32_digest

from quorate.base.errors import CallerError
from quorate.base.limits import CONTEXT_ENTRIES_MAX, CONTEXT_TOKEN_BYTES_MAX, ENDED_MAX
from quorate.dynamo.versions.actor import epoch_of
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context, in_order
from quorate.storage.element_types import PARTIAL, ObservedReset
from quorate.values.versions.contexts import without_unread_strings
from quorate.values.versions.old_numbers import is_format_1, renumbered_context
from quorate.values.versions.retention import SHORT_LIST_MAX

ALONE_SUFFIX: Final = ".alone"
_ALONE_SUFFIX: Final = ALONE_SUFFIX.encode()
_TOKEN_VERSION: Final = b"\x01"
_COMPRESSED_VERSION: Final = b"\x02"
_CHECKSUM_BYTES: Final = 4
_CLOCK_ENTRIES_WITH_OPERATIONS_MAX: Final = 300
"""With more clock entries than this, a token may have no room for `Context.operations`."""
_TO_BASE64URL: Final = bytes.maketrans(b"+/", b"-_")
_FROM_BASE64URL: Final = bytes.maketrans(b"-_+/=", b"+/!!!")

_base64: Final = b2a_base64
_checksum: Final = xxh32_digest
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Context).decode

_BAD_CONTEXT_ADVICE: Final = "pass the unchanged context from a get or put of this key, or leave it out"


def encode_context(context: Context, wanted_bytes_max: int = CONTEXT_TOKEN_BYTES_MAX) -> str:
    return context_token(context, wanted_bytes_max).decode("ascii")


def encode_compressed_context(context: Context, wanted_bytes_max: int) -> str:
    """Like `encode_context`, but compress the token before leaving out totals.

    Equal contexts may have different tokens on hosts with different versions of zlib.
    """
    token = context_token(context)
    if len(token) > wanted_bytes_max:
        token = _token_of(_COMPRESSED_VERSION + zlib.compress(_payload_of(token)[1:]))
    return token.decode("ascii") if len(token) <= wanted_bytes_max else encode_context(context, wanted_bytes_max)


def context_token(context: Context, wanted_bytes_max: int = CONTEXT_TOKEN_BYTES_MAX) -> bytes:
    """Encode `context` in at most `CONTEXT_TOKEN_BYTES_MAX` bytes. Equal contexts have equal tokens.

    To reach `wanted_bytes_max`, it leaves out counter totals, but nothing else.
    """
    clock = context.clock
    if not clock and not context.key_hash:
        return b""
    if len(clock) > _CLOCK_ENTRIES_WITH_OPERATIONS_MAX or not in_order(clock) or context.unread:
        context = _trim_and_sort_context(context)
        clock = context.clock
    if len(context.ended) > SHORT_LIST_MAX:
        context = replace(context, ended=context.ended[-SHORT_LIST_MAX:])
    shown = context.shown
    if shown is not None and len(clock) + len(shown) > CONTEXT_ENTRIES_MAX:
        context = replace(context, shown=shown[: CONTEXT_ENTRIES_MAX - len(clock)])
    packed = _pack_with_latest_totals(context, wanted_bytes_max) if context.marks else _pack_context(context, ())
    return _token_of(_TOKEN_VERSION + packed)


def reply_token(context: Context, is_alone: bool) -> bytes:
    """The token in a reply to KV.GET, KV.PUT or KV.DEL. A suffix leaves the reply's type as clients expect it."""
    token = context_token(context)
    return token + _ALONE_SUFFIX if is_alone else token


def _token_of(payload: bytes) -> bytes:
    packed: bytes = payload + _checksum(payload)
    return _base64(packed)[: (4 * len(packed) + 2) // 3].translate(_TO_BASE64URL)  # The slice drops the padding.


def decode_context(token: str | bytes) -> Context:
    """Decode `token`. Raises `CallerError` if it is malformed."""
    token = token.removesuffix(_ALONE_SUFFIX) if isinstance(token, bytes) else token.removesuffix(ALONE_SUFFIX)
    if not token:
        return EMPTY_CONTEXT
    if len(token) > CONTEXT_TOKEN_BYTES_MAX:
        raise CallerError(
            f"malformed context: it has {len(token)} bytes, and the limit is {CONTEXT_TOKEN_BYTES_MAX}; "
            f"{_BAD_CONTEXT_ADVICE}"
        )
    payload = _payload_of(token)
    packed = payload[1:] if payload[:1] == _TOKEN_VERSION else _decompress(payload)
    try:
        context = _decode(packed)
    except ValueError, RecursionError:  # Invalid UTF-8 raises `ValueError`, and too much nesting `RecursionError`.
        raise CallerError(f"malformed context: it does not hold a clock and a time; {_BAD_CONTEXT_ADVICE}") from None
    _check_context(context)
    return renumbered_context(context) if is_format_1(packed) else context


def _payload_of(token: str | bytes) -> bytes:
    try:
        text = token.encode("ascii") if isinstance(token, str) else token
        packed = a2b_base64(text.translate(_FROM_BASE64URL) + b"=" * (-len(text) % 4), strict_mode=True)
    except ValueError:
        raise CallerError(f"malformed context: not base64url without padding; {_BAD_CONTEXT_ADVICE}") from None
    payload = packed[:-_CHECKSUM_BYTES]
    if _checksum(payload) != packed[-_CHECKSUM_BYTES:]:
        raise CallerError(f"malformed context: it was cut short or changed; {_BAD_CONTEXT_ADVICE}")
    return payload


def _decompress(payload: bytes) -> bytes:
    """Return at most as much as an uncompressed token can hold. The rest is cut off, so decoding then fails."""
    if payload[:1] != _COMPRESSED_VERSION:
        raise CallerError(f"malformed context: unknown format version; {_BAD_CONTEXT_ADVICE}")
    try:
        return zlib.decompressobj().decompress(payload[1:], CONTEXT_TOKEN_BYTES_MAX * 3 // 4)
    except zlib.error:
        raise CallerError(f"malformed context: it cannot be decompressed; {_BAD_CONTEXT_ADVICE}") from None


def _pack_context(context: Any, resets: Sequence[ObservedReset]) -> bytes:
    """Encode `context` as msgpack, with `resets` in place of its `marks`. Trailing default fields are omitted, to keep
    usual tokens short."""
    fields = [context.clock, context.time, context.key_hash, context.ended, resets, context.shown, context.operations]
    if context.own_expiry_ms >= 0:
        return _encode([*fields, context.since, context.unread, context.own_expiry_ms])
    if context.since or context.unread:
        return _encode([*fields, context.since, context.unread])
    return _encode(fields if context.operations else fields[: 6 if context.shown is not None else 5 if resets else 4])


def _pack_with_latest_totals(context: Context, wanted_bytes_max: int) -> bytes:
    """Encode `context` with as many of its latest counter totals (`marks`) as fit into a token. If some are omitted,
    the entry `PARTIAL` is added."""
    resets = sorted(context.marks, key=lambda mark: (-mark.time, mark.actor, mark.run))
    while True:
        encoded = _pack_context(context, resets)
        bytes_max = CONTEXT_TOKEN_BYTES_MAX if resets == [PARTIAL] else wanted_bytes_max
        if 4 * (len(_TOKEN_VERSION) + len(encoded) + _CHECKSUM_BYTES + 2) <= 3 * bytes_max:
            return encoded
        if resets == [PARTIAL]:
            return _pack_context(context, ())
        resets = [*resets[: (len(resets) - 1) * 3 // 4], PARTIAL]


def _check_context(context: Context) -> None:
    if len(context.ended) > SHORT_LIST_MAX:
        raise CallerError(f"malformed context: it lists too many operations; {_BAD_CONTEXT_ADVICE}")
    if not (context.clock or context.key_hash) or len(context.clock) > CONTEXT_ENTRIES_MAX:
        raise CallerError(
            f"malformed context: it has {len(context.clock)} actors, but must have 1 to {CONTEXT_ENTRIES_MAX}; "
            f"{_BAD_CONTEXT_ADVICE}"
        )


def _trim_and_sort_context(context: Context) -> Context:
    if len(context.clock) + len(context.unread) > _CLOCK_ENTRIES_WITH_OPERATIONS_MAX // 2:
        context = without_unread_strings(context)
    actors = sorted(context.clock)
    if len(actors) > CONTEXT_ENTRIES_MAX:
        actors = sorted(sorted(actors, key=epoch_of)[-CONTEXT_ENTRIES_MAX:])
    clock = {actor: context.clock[actor] for actor in actors}
    if len(clock) > _CLOCK_ENTRIES_WITH_OPERATIONS_MAX:
        return replace(context, clock=clock, ended=context.ended[-ENDED_MAX:], operations=())
    return replace(context, clock=clock)
