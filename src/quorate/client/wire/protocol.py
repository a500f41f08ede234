"""The client's side of RESP: it encodes commands, and classifies error replies.

A command is encoded once, and each attempt appends only its time limit. Whether a failed attempt may be retried depends
on whether the node may have done the work. Only this module decides that, by assigning a `FailureKind`.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Any, Final

import hiredis

from quorate.base.limits import ATTEMPT_FIRST, ATTEMPT_MAX, ATTEMPT_STEP_MS, KIB, MIB
from quorate.base.reply_codes import split_code

Reply = Any
"""A reply: bytes, int, list, None or `hiredis.ReplyError` from a node, or an `AttemptFailure` from the client."""

NO_SLOT: Final = -1
"""The slot of a command that has no key, and can therefore go to any node."""
LARGE_BYTES: Final = 16 * KIB
"""A request or reply of more bytes is large (`policy.window`)."""
_QUEUED_COPIES_BYTES_MAX: Final = 32 * MIB


class Safety(Enum):
    """Classifies commands by whether they can be retried after an attempt that may have been done."""

    READ = 0
    """The command changes nothing, so it can always be retried."""
    REPLAYABLE = 1
    """The write has an id, by which the nodes recognise a retry, so it can always be retried. That is its operation id,
    or the id of the stream's entry or group that it names."""
    ONCE = 2
    """A repeat could do harm, so the command is retried only if it was certainly not done."""
    REPEATABLE = 3
    """A repeat is harmless unless another client has written in between. Only the caller may decide to retry it."""


class FailureKind(Enum):
    """How one attempt at one node failed."""

    NOT_SENT = "not sent"
    """No connection could be made: certainly not done."""
    NO_ROOM = "no room"
    """The client had too many calls in flight to send this one. It was certainly not done, and the node is not at
    fault."""
    LOST = "connection lost"
    TIMED_OUT = "no answer"
    UNAVAILABLE = "unavailable"
    """The node reports that it did nothing."""
    OVERLOADED = "overloaded"
    """The node reports that it did nothing, and asks for a later retry."""
    UNKNOWN = "outcome unknown"
    REFUSED = "refused"
    """The caller's input is wrong, so every node would refuse it."""
    WRONG_TYPE = "wrong type"
    """The key holds a value of another type."""
    BUCKET_FULL = "bucket full"
    FORBIDDEN = "forbidden"
    """The user lacks a right, so every node would refuse it."""
    DENIED = "credentials refused"
    """The node does not accept the client's password: certainly not done. While a password is being changed, another
    node may accept it."""
    MALFORMED = "malformed reply"


MAY_BE_DONE: Final = (FailureKind.LOST, FailureKind.TIMED_OUT, FailureKind.UNKNOWN, FailureKind.MALFORMED)
"""Failures after which the outcome of a write is unknown."""

SUSPECTS_NODE: Final = (
    FailureKind.NOT_SENT,
    FailureKind.LOST,
    FailureKind.TIMED_OUT,
    FailureKind.MALFORMED,
    FailureKind.DENIED,
)
"""The failures that make the client suspect a node. All others are replies from a working node."""


class AttemptFailure:
    """Describes how one attempt at one node has failed."""

    __slots__ = ("cause", "code", "kind", "message", "retry_after_ms")

    def __init__(
        self, kind: FailureKind, message: str, retry_after_ms: int = 0, cause: FailureKind | None = None
    ) -> None:
        self.kind = kind
        self.cause = cause or kind
        """Differs from `kind` if, for example, a command was `NOT_SENT` because its connection was `LOST`."""
        self.message = message
        self.retry_after_ms = retry_after_ms
        self.code = ""
        """The word with which the node has named the cause, if any (`base.reply_codes`)."""


class Command:
    """An encoded command, with what the retry policy needs to know about it.

    `head` is the encoded command. If it is `timed`, each attempt appends its time limit. If it is `dated`, each attempt
    also appends its send time.
    """

    __slots__ = (
        "address",
        "age_ms",
        "also",
        "dated",
        "error_code",
        "expects",
        "first_sent_ms",
        "head",
        "is_limit_default",
        "may_be_done",
        "repeated",
        "reply_bytes",
        "restart_count",
        "safety",
        "size_bytes",
        "slot",
        "timed",
        "transfer_ms",
        "verb",
        "waited_ms",
    )

    def __init__(
        self,
        verb: str,
        head: bytes,
        expects: type,
        safety: Safety,
        slot: int = NO_SLOT,
        timed: bool = False,
        also: type | None = None,
        dated: bool = False,
    ) -> None:
        self.verb = verb
        self.head = head
        """The encoded command, without the time limit that each attempt appends."""
        self.size_bytes = len(head)
        self.reply_bytes = 0
        """How much has arrived of the reply to the latest attempt. Only the synchronous client counts it."""
        self.restart_count = 0
        """How often a read has got a new time limit (`policy.window`)."""
        self.transfer_ms = 0.0
        """The time that an attempt may need to transfer its bytes, and those of the client's earlier calls."""
        self.is_limit_default = False
        """True if the caller has set no time limit. The default grows for large calls and in bursts."""
        self.expects = expects
        """The exact type of a successful reply, such as `bytes` or `list`."""
        self.safety = safety
        self.slot = slot
        self.timed = timed
        """True if each attempt appends its time limit as a TIMEOUT option."""
        self.also = also
        """A second type that a successful reply may have, if there is one."""
        self.may_be_done = False
        """True for a write with an attempt whose outcome is unknown."""
        self.first_sent_ms = 0.0
        """When the first attempt with an unknown outcome was sent."""
        self.repeated = False
        """True if the same write may also be sent by another command, as when an import is resumed."""
        self.age_ms = 0.0
        """If an earlier command has sent the same write, how long before this command's first attempt it did so.
        Otherwise 0."""
        self.address = ""
        """The node of the latest attempt, for tracing."""
        self.error_code = ""
        """The first word of the error reply to the latest failed attempt, for tracing. Empty if there was no reply."""
        self.waited_ms = 0.0
        """The time that the command has waited in the client's queue, which does not count towards its time limit."""
        self.dated = dated
        """True if a node must refuse an attempt that arrives after its deadline.

        By then, another node may have applied this write and the client's next write, which a late attempt could undo.
        """

    def is_sent_once(self) -> bool:
        """True if no retry follows an unanswered attempt, which therefore waits until the call's deadline."""
        return self.safety is Safety.ONCE or self.safety is Safety.REPEATABLE

    def payload(self, attempt_ms: float, now_ms: float, distance_ms: float = 0.0) -> bytes:
        """Return the bytes to send for one attempt. The node's time limit is based on `attempt_ms` minus `distance_ms`,
        the round-trip time."""
        if self.dated:
            limit = limit_ms(attempt_ms - distance_ms)
            if self.may_be_done or self.age_ms:
                self.first_sent_ms = self.first_sent_ms or now_ms
                steps = int(max(0.0, now_ms - self.first_sent_ms) + self.age_ms) // ATTEMPT_STEP_MS + 1
                return self.head + _REPEATED_TIMEOUT_TEMPLATE % (limit, now_ms, min(ATTEMPT_FIRST + steps, ATTEMPT_MAX))
            self.first_sent_ms = now_ms
            if self.repeated:
                return self.head + _REPEATED_TIMEOUT_TEMPLATE % (limit, now_ms, ATTEMPT_FIRST)
            return self.head + _DATED_TIMEOUT_TEMPLATE % (limit, now_ms)
        return self.head + time_limit(attempt_ms - distance_ms) if self.timed else self.head

    def accepts(self, reply: Reply) -> bool:
        return reply.__class__ is self.expects or reply.__class__ is self.also

    def queue_behind(self, count: int) -> None:
        """Note that `count` other commands are sent first."""

    def prepare(self) -> None:
        """Note that the first attempt follows. This can raise the errors of a codec."""

    def finish(self) -> None:
        """Note that the command is never sent again."""


class LargeWrite(Command):
    """A write whose `head` has one empty argument after the key. Each attempt replaces it with the values.

    `encode_values` returns them, from the caller's own objects. So a long queue needs no copies of the values. `copy`
    is its result, or None if that cannot change. All attempts send the same bytes.
    """

    __slots__ = ("_copy", "_encode_values", "_key_bytes", "_may_change")

    def __init__(
        self,
        rest: Command,
        name: bytes,
        encode_values: Callable[[], list[bytes]],
        size_bytes: int,
        copy: list[bytes] | None,
    ) -> None:
        super().__init__(rest.verb, rest.head, rest.expects, rest.safety, rest.slot, rest.timed, rest.also, rest.dated)
        self.size_bytes += size_bytes
        self._encode_values = encode_values
        self._copy = copy
        self._may_change = copy is not None
        self._key_bytes = len(option(rest.verb.encode(), name))
        """The size of the encoded verb and key."""

    def queue_behind(self, count: int) -> None:
        if count * self.size_bytes > _QUEUED_COPIES_BYTES_MAX and not self.may_be_done:
            self._copy = None

    def prepare(self) -> None:
        if self._may_change and self._copy is None:
            self._copy = self._encode_values()

    def finish(self) -> None:
        self._copy = None

    def payload(self, attempt_ms: float, now_ms: float, distance_ms: float = 0.0) -> bytes:
        rest = super().payload(attempt_ms, now_ms, distance_ms)
        values, line_end = self._copy or self._encode_values(), rest.index(b"\r\n")
        key_end = line_end + 2 + self._key_bytes
        parts = [b"*%d" % (int(rest[1:line_end]) + len(values) - 1), rest[line_end:key_end]]
        for value in values:
            parts += [b"$%d\r\n" % len(value), value, b"\r\n"]
        return b"".join([*parts, rest[key_end + len(b"$0\r\n\r\n") :]])


class ListPop(Command):
    """A pop from a list. If its caller is interrupted, a reply that is already under way goes to `requeue`."""

    __slots__ = ("late_reply", "requeue")

    def __init__(self, rest: Command, requeue: Callable[[Reply], Awaitable[None]]) -> None:
        super().__init__(rest.verb, rest.head, rest.expects, rest.safety, rest.slot, also=rest.also)
        self.requeue = requeue
        self.late_reply: Reply = None
        """What has arrived after the interruption."""

    async def undo(self) -> None:
        if self.late_reply.__class__ is self.expects:
            await self.requeue(self.late_reply)


def encode(*arguments: bytes) -> bytes:
    """Encode a command in RESP, as an array of bulk strings."""
    parts = [b"*%d\r\n" % len(arguments)]
    parts += [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments]
    return b"".join(parts)


def option(name: bytes, value: bytes) -> bytes:
    """Encode an option's name and value as two bulk strings, to be appended to a command."""
    return b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(value), value)


_DATED_TIMEOUT_TEMPLATE: Final = b"$7\r\nTIMEOUT\r\n$18\r\n%05d@%012d\r\n"
"""The format of the TIMEOUT option for a dated command: the time limit, and the client's clock."""
_REPEATED_TIMEOUT_TEMPLATE: Final = b"$7\r\nTIMEOUT\r\n$26\r\n%05d@%012d:%07d\r\n"
"""The format of the TIMEOUT option for a write that may be repeated. Its last number encodes the write's age."""
_DATED_TIMEOUT_PATTERN: Final = re.compile(rb"\r\nTIMEOUT\r\n\$\d\d\r\n\d{5}@(\d{12})(?::(\d{7}))?\r\n\Z")
_DATED_TIMEOUT_BYTES_MAX: Final = 64
_ENCODED_TIMEOUTS_CACHED_MAX: Final = 4_096
_encoded_timeout_cache: Final[dict[int, bytes]] = {}


def sent_at(payload: bytes, now_ms: float) -> bytes:
    """Return `payload` with its send time changed to `now_ms`, because its sending was delayed."""
    found = _DATED_TIMEOUT_PATTERN.search(payload, max(0, len(payload) - _DATED_TIMEOUT_BYTES_MAX))
    if found is None:
        return payload
    head = payload[: found.start(1)]
    if found[2] is None:
        return b"%b%012d\r\n" % (head, now_ms)
    attempt = int(found[2])
    if attempt > ATTEMPT_FIRST:  # The payload is a retry, so the delay also adds to the age of its write.
        attempt = min(attempt + max(0, int(now_ms) - int(found[1])) // ATTEMPT_STEP_MS + 1, ATTEMPT_MAX)
    return b"%b%012d:%07d\r\n" % (head, now_ms, attempt)


def limit_ms(attempt_ms: float) -> int:
    """Return the time limit to send to the node: 90% of `attempt_ms`, the time that the client waits.

    A working node therefore always answers in time, if only with an error, and silence means that it is in trouble.
    """
    found = int(attempt_ms * 0.9)
    return found if found > 0 else 1


def time_limit(attempt_ms: float) -> bytes:
    """Encode the TIMEOUT option for an attempt that the client gives up after `attempt_ms`."""
    allowed_ms = limit_ms(attempt_ms)
    encoded = _encoded_timeout_cache.get(allowed_ms)
    if encoded is None:
        encoded = option(b"TIMEOUT", b"%d" % allowed_ms)
        if len(_encoded_timeout_cache) < _ENCODED_TIMEOUTS_CACHED_MAX:
            _encoded_timeout_cache[allowed_ms] = encoded
    return encoded


_RETRY_AFTER_PATTERN: Final = re.compile(r"retry-after-ms=(\d{1,9})\s*")
PASSWORD_ADVICE: Final = "pass password=… to connect"
TLS_ADVICE: Final = "connect to quorates://…, or pass ssl=…"
FULL: Final = "ERR max number of clients reached"
"""The error with which a node at its connection limit refuses a new connection, without reading from it."""
_FAILURE_KINDS_BY_PREFIX: Final = {
    "ERR": FailureKind.REFUSED,
    "SIBLINGS": FailureKind.REFUSED,
    "BUSYGROUP": FailureKind.REFUSED,
    "NOGROUP": FailureKind.REFUSED,
    "WRONGTYPE": FailureKind.WRONG_TYPE,
    "OOM": FailureKind.BUCKET_FULL,
    "UNAVAILABLE": FailureKind.UNAVAILABLE,
    "LOADING": FailureKind.UNAVAILABLE,
    "OVERLOADED": FailureKind.OVERLOADED,
    "LATE": FailureKind.UNAVAILABLE,
    "UNKNOWN": FailureKind.UNKNOWN,
    "NOAUTH": FailureKind.DENIED,
    "NOTLS": FailureKind.REFUSED,
    "NOPERM": FailureKind.FORBIDDEN,
    "WRONGPASS": FailureKind.DENIED,
}


def refused_as_late(reply: Reply) -> bool:
    """True if the node refused a command as late while the client was still waiting for it.

    That means that the clocks of node and client have drifted apart, for example after a suspend. A new connection
    compares them again.
    """
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith("LATE ")


def failure_of(command: Command, reply: Reply) -> AttemptFailure:
    """Classify a reply that `command` does not accept. If the kind of error is unknown, the command counts as possibly
    done."""
    if isinstance(reply, AttemptFailure):
        return reply
    if not isinstance(reply, hiredis.ReplyError):
        message = (
            f"the reply to {command.verb} should be of type {command.expects.__name__}, not {type(reply).__name__}"
        )
        return AttemptFailure(FailureKind.MALFORMED, message)
    return failure_of_error(str(reply))


def failure_of_error(text: str) -> AttemptFailure:
    """Classify an error reply by its first word."""
    if text == FULL:
        return AttemptFailure(FailureKind.NOT_SENT, "the node has reached its connection limit")
    prefix, _, message = text.partition(" ")
    message, code = split_code(message)
    kind = _FAILURE_KINDS_BY_PREFIX.get(prefix)
    if kind is None:
        return AttemptFailure(FailureKind.MALFORMED, f"unexpected error '{text}'")
    if prefix == "NOAUTH":
        message = f"{message} ({PASSWORD_ADVICE})"
    if prefix == "WRONGPASS":
        message = "wrong password, or no such user"
    if prefix == "NOTLS":
        message = f"{message} ({TLS_ADVICE})"
    if kind is FailureKind.OVERLOADED:
        found = _RETRY_AFTER_PATTERN.search(message)
        retry_after_ms = int(found[1]) if found else 100
        return AttemptFailure(kind, _RETRY_AFTER_PATTERN.sub("", message) or "overloaded", retry_after_ms)
    failure = AttemptFailure(kind, message)
    failure.code = code
    return failure


HTTP_PORT_ERROR: Final = "the reply is HTTP. Use the node's client port, which by default is its HTTP port minus 100"


def describe_invalid_reply(error: BaseException) -> str:
    """Describe a reply that hiredis has refused with `error`."""
    return HTTP_PORT_ERROR if 'got "H" as reply type' in str(error) else f"the node sent an invalid RESP reply: {error}"
