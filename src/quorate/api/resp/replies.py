"""Encodes replies in RESP2 and RESP3. Each function returns the bytes of one complete reply.

The two versions differ in nulls, floats, maps, sets, and messages to subscribers. Quorate sends no attributes or
verbatim strings, because several clients mishandle them.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any, Final
from urllib.parse import quote_from_bytes

import msgspec

from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure, error_code
from quorate.base.limits import COMMAND_BYTES_MAX, ERROR_REPLY_BYTES_MAX
from quorate.base.reply_codes import word_of

OK: Final = b"+OK\r\n"
PONG: Final = b"+PONG\r\n"
QUEUED: Final = b"+QUEUED\r\n"
REPLY_ON: Final = b"\0on"
"""An internal marker that ends CLIENT REPLY OFF. It is put in front of a reply, and stripped before sending."""
_REPLY_OFF: Final = b"\0off"
_REPLY_SKIP: Final = b"\0skip"
REPLY_MODES: Final = {b"ON": REPLY_ON + OK, b"OFF": _REPLY_OFF, b"SKIP": _REPLY_SKIP}
_PUSH_MESSAGE_PATTERN: Final = re.compile(
    rb"[*>][2-4]\r\n\$\d+\r\n([ps]?(message|(un)?subscribe)\r\n|invalidate\r\n|tracking-)"
)
_NULL_RESP2: Final = b"$-1\r\n"
_NULL_RESP3: Final = b"_\r\n"
_NULL_ARRAY_RESP2: Final = b"*-1\r\n"
_NAME_BYTES_SHOWN: Final = 64
_INTEGER_FORMAT_MAX: Final = 1e17
_LINE_BREAKS_TO_SPACES: Final = bytes.maketrans(b"\r\n\0", b"   ")
_json_encoder: Final = msgspec.json.Encoder()
_BULK_HEADERS: Final = tuple([b"$%d\r\n" % size for size in range(1_024)])
"""Precomputed headers of short bulk strings. A lookup is cheaper than formatting."""


def null(resp3: bool) -> bytes:
    return _NULL_RESP3 if resp3 else _NULL_RESP2


def bulk_header(body: bytes) -> bytes:
    size = len(body)
    return _BULK_HEADERS[size] if size < len(_BULK_HEADERS) else b"$%d\r\n" % size


def bulk(body: bytes) -> bytes:
    """Encode a bulk string."""
    return b"%b%b\r\n" % (bulk_header(body), body)


def optional(body: bytes | None, resp3: bool) -> bytes:
    """Encode a bulk string, or null if `body` is None."""
    return null(resp3) if body is None else bulk(body)


def bulks(bodies: list[bytes]) -> bytes:
    """Encode an array of bulk strings."""
    return array([bulk(body) for body in bodies])


def fields(items: list[tuple[bytes, bytes]], resp3: bool) -> bytes:
    """Encode a map of bulk strings."""
    body = b"".join(
        [b"%b%b\r\n%b%b\r\n" % (bulk_header(name), name, bulk_header(value), value) for name, value in items]
    )
    return b"%%%d\r\n%b" % (len(items), body) if resp3 else b"*%d\r\n%b" % (2 * len(items), body)


def time(unix_ms: int) -> bytes:
    """Encode a time as the command TIME does, in seconds and microseconds."""
    return bulks([b"%d" % (unix_ms // 1000), b"%d" % (unix_ms % 1000 * 1000)])


def check_size(parts: Sequence[bytes | None]) -> None:
    """Raise `CallerError` if a reply with these parts would be too large, as when it repeats one large value."""
    check_total_size(sum([len(part) for part in parts if part is not None]))


def check_total_size(size: int) -> None:
    """Raise `CallerError` if a reply of this many bytes would be too large."""
    if size > COMMAND_BYTES_MAX:
        raise CallerError(
            f"the reply would have {size} bytes, and the limit is {COMMAND_BYTES_MAX}; ask for fewer keys or members"
        )


def integer(number: int) -> bytes:
    return b":%d\r\n" % number


def null_array(resp3: bool) -> bytes:
    """Encode the null that Redis sends in place of an array."""
    return _NULL_RESP3 if resp3 else _NULL_ARRAY_RESP2


def number_text(number: float) -> bytes:
    """Format a number in its shortest form, without a fraction if it is whole."""
    if number.is_integer() and abs(number) < _INTEGER_FORMAT_MAX:
        return b"%d" % number
    return repr(number).encode()


def double(number: float, resp3: bool) -> bytes:
    """Encode a floating-point number."""
    return b",%b\r\n" % number_text(number) if resp3 else bulk(number_text(number))


def array(encoded: Iterable[bytes]) -> bytes:
    """Join encoded elements into an array."""
    elements = list(encoded)
    return b"*%d\r\n%b" % (len(elements), b"".join(elements))


def members(encoded: Iterable[bytes], resp3: bool) -> bytes:
    """Join encoded elements into a set, which is an array in RESP2."""
    body = array(encoded)
    return b"~" + body[1:] if resp3 else body


def pairs(encoded: Iterable[bytes], resp3: bool) -> bytes:
    """Join alternating encoded names and values into a map, which is an array in RESP2."""
    elements = list(encoded)
    return b"%%%d\r\n%b" % (len(elements) // 2, b"".join(elements)) if resp3 else array(elements)


def push(encoded_array: bytes) -> bytes:
    """Turn an encoded array into a RESP3 push message."""
    return b">" + encoded_array[1:]


def encode(value: Any, resp3: bool) -> bytes:
    """Encode None, bool, int, str, bytes, and lists and dicts of them."""
    match value:
        case None:
            return null(resp3)
        case bytes():
            return bulk(value)
        case str():
            return bulk(value.encode())
        case int():
            return integer(value)
        case list() | tuple():
            return array(encode(element, resp3) for element in value)
        case dict():
            return pairs([encode(part, resp3) for pair in value.items() for part in pair], resp3)
        case _:
            raise AssertionError(f"no reply is made of {type(value).__name__}")


def json(document: Any) -> bytes:
    """Encode `document` as JSON in a bulk string."""
    return bulk(_json_encoder.encode(document))


def error(code: str, message: str, word: str = "") -> bytes:
    """Encode an error as a single line of bounded length, whatever user input the message quotes.

    `word` names the cause more exactly than `code` (`base.reply_codes`).
    """
    line = f"{code} {message}".encode(errors="replace").translate(_LINE_BREAKS_TO_SPACES)
    ending = f"; code={word}".encode() if word else b""
    return b"-%b%b\r\n" % (line[: ERROR_REPLY_BYTES_MAX - len(ending)], ending)


def quotable_text(name: bytes) -> str:
    """Shorten and decode a client's argument, for quoting in an error."""
    return name[:_NAME_BYTES_SHOWN].decode("latin-1")


def _caller_error_prefix(code: Code | None) -> str:
    if code is Code.FORBIDDEN:
        return "NOPERM"
    if code is Code.SIBLINGS:
        return "SIBLINGS"
    return "OOM" if code is Code.BUCKET_FULL else "ERR"


def caller_error(problem: Exception) -> bytes:
    """Encode the client's mistake as an `ERR`, `NOPERM`, `SIBLINGS` or `OOM` reply."""
    code = error_code(problem)
    return error(_caller_error_prefix(code), str(problem), word_of(code))


_WRONG_TYPE_REPLY: Final = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
"""The WRONGTYPE error. It must be Redis's exact text, because some clients compare it."""


def failure(result: Failure) -> bytes:
    """Encode a failure. UNKNOWN means that the request may have been done, and all other codes that it was not."""
    message, word = result.message, word_of(result.code)
    if result.missing:
        message = f"{message} (no answer from {', '.join(result.missing)})"
    match result.kind:
        case "caller":
            return error(_caller_error_prefix(result.code), message, word)
        case "wrong type":
            return _WRONG_TYPE_REPLY
        case "unavailable" | "stale":
            return error("LOADING" if result.code is Code.RESTORING else "UNAVAILABLE", message, word)
        case "overloaded":
            return error("OVERLOADED", f"retry-after-ms={result.retry_after_ms} {message}")
        case "unknown":
            return _append_taken_elements(error("UNKNOWN", message, word), result.taken)


def _append_taken_elements(line: bytes, taken: tuple[bytes, ...]) -> bytes:
    """Append the elements that a pop may have removed to its error line. They are never truncated, since this may be
    their only copy."""
    if not taken:
        return line
    return b"%b; taken=%b\r\n" % (line[:-2], ",".join([quote_from_bytes(one, "") for one in taken]).encode())


class ReplyFilter:
    """Drops the replies that CLIENT REPLY has turned off.

    CLIENT REPLY queues a marker from `REPLY_MODES` as its reply, so the mode changes at exactly that point.
    """

    def __init__(self) -> None:
        self._mode = REPLY_ON

    def join_wanted(self, bodies: list[bytes], is_subscribed: bool) -> bytes:
        """Join the replies that the client wants. It always gets messages, and confirmations of subscriptions."""
        kept = []
        for body in bodies:
            if body.startswith(REPLY_ON):
                self._mode = REPLY_ON
                kept.append(body[len(REPLY_ON) :])
            elif body in (_REPLY_OFF, _REPLY_SKIP):
                self._mode = _REPLY_OFF if self._mode == _REPLY_OFF else body
            elif self._mode == REPLY_ON or (
                _PUSH_MESSAGE_PATTERN.match(body) and (is_subscribed or body.startswith(b">"))
            ):
                kept.append(body)
            elif self._mode == _REPLY_SKIP:
                self._mode = REPLY_ON
        return b"".join(kept)
