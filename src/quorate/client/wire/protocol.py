"""The client's side of RESP: it encodes commands, and classifies error replies.

A command is encoded once, and each attempt appends only its time limit. A reply is what hiredis returns: `bytes`,
`list`, `int`, `None`, or a `hiredis.ReplyError`. What may follow a failed attempt depends on whether the node may have
done the work. Only this module decides that, by assigning a `FailureKind`.

Rejected: `hiredis.pack_command`, which takes twice the time of one `%`-format for commands whose shape is known.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Any, Final

import hiredis

from quorate.base.limits import ATTEMPT_FIRST, ATTEMPT_MAX, ATTEMPT_STEP_MS

Reply = Any
"""bytes, int, list, None, `hiredis.ReplyError`, or an `AttemptFailure` made by the client itself."""

NO_SLOT: Final = -1
"""The slot of commands that any node answers equally well."""


class Safety(Enum):
    """What a retry would do if the failed attempt was done after all."""

    READ = 0
    """Nothing: reads change nothing."""
    REPLAYABLE = 1
    """Nothing: the write carries an operation id, and siblings with the same id are one write."""
    ONCE = 2
    """Perhaps harm: it is retried only if it was certainly not done."""
    REPEATABLE = 3
    """Nothing, unless another client has changed the same since. So the client does not retry it either, but the caller
    may."""


class FailureKind(Enum):
    """How one attempt at one node failed."""

    NOT_SENT = "not sent"
    """No connection could be made: certainly not done."""
    NO_ROOM = "no room"
    """This client had too many other calls under way: certainly not done, and nothing against the node."""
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
    FORBIDDEN = "forbidden"
    """The user lacks a right, so every node would refuse it."""
    DENIED = "credentials refused"
    """The node does not accept the client's password: certainly not done. While a password is being changed, another
    node may accept it."""
    MALFORMED = "malformed reply"


MAY_BE_DONE: Final = (FailureKind.LOST, FailureKind.TIMED_OUT, FailureKind.UNKNOWN, FailureKind.MALFORMED)
"""Failures after which the outcome of a write is unknown."""

NODE_IN_DOUBT: Final = (
    FailureKind.NOT_SENT,
    FailureKind.LOST,
    FailureKind.TIMED_OUT,
    FailureKind.MALFORMED,
    FailureKind.DENIED,
)
"""These failures speak against the node itself; the others were sent by a node that is well."""


class AttemptFailure:
    __slots__ = ("kind", "message", "retry_after_ms")

    def __init__(self, kind: FailureKind, message: str, retry_after_ms: int = 0) -> None:
        self.kind = kind
        self.message = message
        self.retry_after_ms = retry_after_ms


class Command:
    """An encoded command; `timed` commands want a time limit after `head`, `dated` ones with the time of sending."""

    __slots__ = (
        "age_ms",
        "also",
        "dated",
        "expects",
        "first_sent_ms",
        "head",
        "may_be_done",
        "repeated",
        "safety",
        "slot",
        "timed",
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
        self.expects = expects
        """The exact class of a good reply: `bytes` or `list`."""
        self.safety = safety
        self.slot = slot
        self.timed = timed
        self.also = also
        """The class of another good reply, if there is one."""
        self.may_be_done = False
        """True for a write with an attempt whose outcome is unknown."""
        self.first_sent_ms = 0.0
        """When the first such attempt was sent."""
        self.repeated = False
        """Another command may have sent the same write before, or may send it later."""
        self.age_ms = 0.0
        """If another command has sent the same write: how long before this one's first attempt."""
        self.waited_ms = 0.0
        """How long it has waited in its client's queue: that does not count for its time limit."""
        self.dated = dated
        """The node must not begin it once the attempt was given up: another node may have done it by then, and a later
        write of the same client after it."""

    def to_any_node(self) -> Command:
        """The same, as if every node answered it equally well."""
        return Command(self.verb, self.head, self.expects, self.safety, NO_SLOT, self.timed, self.also, self.dated)

    def payload(self, attempt_ms: float, now_ms: float, distance_ms: float = 0.0) -> bytes:
        """The bytes to send now for an attempt that is given up after `attempt_ms`, of which the way there and back
        takes `distance_ms`."""
        if self.dated:
            limit = limit_ms(attempt_ms - distance_ms)
            if self.may_be_done or self.age_ms:
                self.first_sent_ms = self.first_sent_ms or now_ms
                steps = int(max(0.0, now_ms - self.first_sent_ms) + self.age_ms) // ATTEMPT_STEP_MS + 1
                return self.head + _REPEATED_LIMIT % (limit, now_ms, min(ATTEMPT_FIRST + steps, ATTEMPT_MAX))
            self.first_sent_ms = now_ms
            if self.repeated:
                return self.head + _REPEATED_LIMIT % (limit, now_ms, ATTEMPT_FIRST)
            return self.head + _DATED_LIMIT % (limit, now_ms)
        return self.head + time_limit(attempt_ms - distance_ms) if self.timed else self.head

    def accepts(self, reply: Reply) -> bool:
        return reply.__class__ is self.expects or reply.__class__ is self.also


def encode(*arguments: bytes) -> bytes:
    """A command as RESP: an array of bulk strings."""
    parts = [b"*%d\r\n" % len(arguments)]
    parts += [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments]
    return b"".join(parts)


def option(name: bytes, value: bytes) -> bytes:
    """Two more bulk strings of a command."""
    return b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(value), value)


_DATED_LIMIT: Final = b"$7\r\nTIMEOUT\r\n$18\r\n%05d@%012d\r\n"
"""As `time_limit`, with the client's clock."""
_REPEATED_LIMIT: Final = b"$7\r\nTIMEOUT\r\n$26\r\n%05d@%012d:%07d\r\n"
"""Of a write that is repeated, or may be: the attempt number gives its age."""
_DATE: Final = re.compile(rb"\r\nTIMEOUT\r\n\$\d\d\r\n\d{5}@(\d{12})(?::(\d{7}))?\r\n\Z")
_DATE_BYTES_MAX: Final = 64
_TIME_LIMITS_KEPT_MAX: Final = 4_096
_time_limits: Final[dict[int, bytes]] = {}


def sent_at(payload: bytes, now_ms: float) -> bytes:
    """The same payload, sent at another time than it was made for."""
    found = _DATE.search(payload, max(0, len(payload) - _DATE_BYTES_MAX))
    if found is None:
        return payload
    head = payload[: found.start(1)]
    if found[2] is None:
        return b"%b%012d\r\n" % (head, now_ms)
    attempt = int(found[2])
    if attempt > ATTEMPT_FIRST:  # The repeat has become older.
        attempt = min(attempt + max(0, int(now_ms) - int(found[1])) // ATTEMPT_STEP_MS + 1, ATTEMPT_MAX)
    return b"%b%012d:%07d\r\n" % (head, now_ms, attempt)


def limit_ms(attempt_ms: float) -> int:
    """How long a node may take for an attempt: a tenth less than the client waits for it.

    A node that is alive so answers in time, if only with an error; silence then means that the node is in trouble.
    """
    found = int(attempt_ms * 0.9)
    return found if found > 0 else 1


def time_limit(attempt_ms: float) -> bytes:
    """`TIMEOUT` for an attempt."""
    allowed_ms = limit_ms(attempt_ms)
    encoded = _time_limits.get(allowed_ms)
    if encoded is None:
        encoded = option(b"TIMEOUT", b"%d" % allowed_ms)
        if len(_time_limits) < _TIME_LIMITS_KEPT_MAX:
            _time_limits[allowed_ms] = encoded
    return encoded


_RETRY_AFTER: Final = re.compile(r"retry-after-ms=(\d{1,9})\s*")
FULL: Final = "ERR max number of clients reached"
"""A node's reply to a connection that it refuses without reading from it."""
_PREFIXES: Final = {
    "ERR": FailureKind.REFUSED,
    "WRONGTYPE": FailureKind.WRONG_TYPE,
    "UNAVAILABLE": FailureKind.UNAVAILABLE,
    "OVERLOADED": FailureKind.OVERLOADED,
    "LATE": FailureKind.UNAVAILABLE,
    "UNKNOWN": FailureKind.UNKNOWN,
    "NOAUTH": FailureKind.DENIED,
    "NOTLS": FailureKind.REFUSED,
    "NOPERM": FailureKind.FORBIDDEN,
    "WRONGPASS": FailureKind.DENIED,
}


def told_late(reply: Reply) -> bool:
    """True if the node refused a command as late while the client was still waiting for it.

    Their clocks have then drifted apart, for example after a suspend. A new connection compares them again.
    """
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith("LATE ")


def failure_of(command: Command, reply: Reply) -> AttemptFailure:
    """What a reply that `command` does not accept means. An error with an unknown prefix may stand for anything."""
    if isinstance(reply, AttemptFailure):
        return reply
    if not isinstance(reply, hiredis.ReplyError):
        message = (
            f"the reply to {command.verb} should be of type {command.expects.__name__}, not {type(reply).__name__}"
        )
        return AttemptFailure(FailureKind.MALFORMED, message)
    return failure_of_error(str(reply))


def failure_of_error(text: str) -> AttemptFailure:
    """What an error reply means, by its first word."""
    if text == FULL:
        return AttemptFailure(FailureKind.NOT_SENT, "the node takes no more connections")
    prefix, _, message = text.partition(" ")
    kind = _PREFIXES.get(prefix)
    if kind is None:
        return AttemptFailure(FailureKind.MALFORMED, f"unexpected error '{text}'")
    if prefix == "NOAUTH":
        message = f"{message} (pass password=… to connect)"
    if prefix == "WRONGPASS":
        message = "wrong password, or no such user"
    if prefix == "NOTLS":
        message = f"{message} (connect to quorates://…, or pass ssl=…)"
    if kind is FailureKind.OVERLOADED:
        found = _RETRY_AFTER.search(message)
        retry_after_ms = int(found[1]) if found else 100
        return AttemptFailure(kind, _RETRY_AFTER.sub("", message) or "overloaded", retry_after_ms)
    return AttemptFailure(kind, message)
