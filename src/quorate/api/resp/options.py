"""Parses the options of commands. An option is a case-insensitive name, with one value or none."""

from collections.abc import Mapping
from typing import Any, Final

from quorate.api.arguments import NOT_AN_INTEGER, Convert, integer_option, parse_integer
from quorate.api.resp import replies
from quorate.base.byte_scans import DIGITS_MAX, decimal_in, index_of
from quorate.base.databases import DATABASES
from quorate.base.errors import CallerError, Overloaded
from quorate.base.limits import ATTEMPT_FIRST, ATTEMPT_MAX, ATTEMPT_STEP_MS, REQUEST_TIMEOUT_MAX_MS
from quorate.base.numbers import number_of
from quorate.base.ports import Clock
from quorate.net.age import FrameAge
from quorate.values.requests import AGE_MAX_MS, AGE_UNKNOWN, FIRST_ATTEMPT

INTEGER_MAX: Final = (1 << 63) - 1
CLIENT_CLOCK_MAX_MS: Final = 10**15
_AT_SIGN: Final = ord("@")

TimeLimit = tuple[int, int, int | None]
"""A parsed TIMEOUT: the limit in milliseconds, the client's clock when it sent the command, and for a retry the time
since the first attempt (otherwise None)."""
_TRANSACT_CLAUSE_LENGTHS: Final = {b"IF": 3, b"PUT": 5, b"IMPLIED": 5, b"DEL": 2}
TRANSACT_PUSHES: Final = (b"LPUSH", b"RPUSH", b"XADD")
"""The clauses of KV.TRANSACT that run a Redis command. The number of further arguments follows their key."""
QUEUE_TIMEOUT_MESSAGE: Final = "not done: timed out behind earlier commands for the same key on this connection"
LATE_REPLY: Final = replies.error("LATE", "not done: the command arrived after its TIMEOUT")
NOT_GIVEN: Final = -1
NO_LIMIT: Final = (0, NOT_GIVEN, None)


def flag(_: bytes) -> bool:
    """Marks an option that takes no value."""
    return True


def parse_int64(text: bytes, problem: str = NOT_AN_INTEGER) -> int:
    """Parse a 64-bit integer as strictly as Redis does. Raises `CallerError`."""
    number = number_of(text)
    if not isinstance(number, int):
        raise CallerError(problem)
    return number


def parse_finite_float(text: bytes, infinite: str = "value is NaN or Infinity") -> float:
    """Parse a finite number. Raises `CallerError`, with the message `infinite` for an infinity."""
    number = number_of(text)
    if number is None:
        is_infinite = text[:16].lower().lstrip(b"+-") in (b"inf", b"infinity")
        raise CallerError(infinite if is_infinite else "value is not a valid float")
    return float(number)


def parse_database_number(text: bytes) -> int:
    return parse_integer(text, "a database", 0, DATABASES - 1, beyond="DB index is out of range")


def parse_time_limit(text: bytes) -> TimeLimit:
    """Parse TIMEOUT: `ms`, `ms@clock` or `ms@clock:attempt`. `clock` is the client's monotonic time in milliseconds,
    and `attempt` counts from 1."""
    at = index_of(text, _AT_SIGN, DIGITS_MAX)
    limit, clock = decimal_in(text, 0, at), decimal_in(text, at + 1, len(text))
    if 1 <= limit <= REQUEST_TIMEOUT_MAX_MS and 0 <= clock <= CLIENT_CLOCK_MAX_MS:
        return limit, clock, None  # The Python client sends this form with every first attempt.
    limit_ms, dated, sent = text.partition(b"@")
    limit = parse_integer(limit_ms, "TIMEOUT (ms)", 1, REQUEST_TIMEOUT_MAX_MS)
    if not dated:
        return limit, NOT_GIVEN, None
    clock_ms, counted, attempt = sent.partition(b":")
    age_ms = (
        _decode_retry_age_ms(parse_integer(attempt, "the attempt number in TIMEOUT", 1, ATTEMPT_MAX))
        if counted
        else None
    )
    return limit, parse_integer(clock_ms, "the clock in TIMEOUT", 0, CLIENT_CLOCK_MAX_MS), age_ms


def _decode_retry_age_ms(attempt: int) -> int | None:
    """Convert the attempt number in TIMEOUT to a value for `WriteEnvelope.age_ms`. Returns None if the request is not a
    retry. Numbers above `ATTEMPT_FIRST` encode the time since the first attempt."""
    if attempt < ATTEMPT_FIRST:
        return AGE_UNKNOWN if attempt > 1 else None
    if attempt == ATTEMPT_FIRST:
        return FIRST_ATTEMPT
    return (attempt - ATTEMPT_FIRST) * ATTEMPT_STEP_MS if attempt < ATTEMPT_MAX else AGE_MAX_MS


def parse_options(arguments: list[bytes], start: int, known: dict[bytes, Convert]) -> dict[bytes, Any]:
    """Parse the options in `arguments[start:]` into a dict by upper-case name. Raises `CallerError`."""
    options: dict[bytes, Any] = {}
    at, end = start, len(arguments)
    while at < end:
        name = arguments[at]
        convert = known.get(name)
        if convert is None:
            name = name.upper()
            convert = known.get(name)
            if convert is None:
                raise CallerError(_unknown_option_message(arguments[at], known))
        at += 1
        if name in options:
            raise CallerError(f"syntax error: option {name.decode()} is given twice")
        if convert is flag:
            options[name] = True
            continue
        if at == end:
            raise CallerError(f"syntax error: option {name.decode()} needs a value")
        options[name] = convert(arguments[at])
        at += 1
    return options


def split_clauses(arguments: list[bytes], start: int, known: dict[bytes, int]) -> list[tuple[bytes, list[bytes]]]:
    """Split `arguments[start:]` into options, which may repeat. `known` has the number of values of each."""
    found = []
    at = start
    while at < len(arguments):
        name = arguments[at].upper()
        if name not in known:
            raise CallerError(_unknown_option_message(arguments[at], known))
        end = at + 1 + known[name]
        if end > len(arguments):
            raise CallerError(f"syntax error: option {name.decode()} needs a value")
        found.append((name, arguments[at + 1 : end]))
        at = end
    return found


def counted_keys(arguments: list[bytes], at: int) -> list[bytes]:
    """Return the keys that follow the `numkeys` argument at position `at`. Raises `CallerError` in Redis's words."""
    name = arguments[0].decode("latin-1").lower()
    if name.startswith(("zunion", "zinter", "zdiff")):
        wording, beyond = NOT_AN_INTEGER, f"at least 1 input key is needed for '{name}' command"
    else:
        wording = beyond = "numkeys should be greater than 0"
    count = parse_integer(arguments[at], "the number of keys", 1, INTEGER_MAX, wording, beyond)
    names = arguments[at + 1 : at + 1 + count]
    if len(names) < count:
        wording = "Number of keys can't be greater than number of args" if name == "sintercard" else "syntax error"
        raise CallerError(f"{wording}: numkeys is {count}, but only {len(names)} arguments follow")
    return names


def transact_clauses(arguments: list[bytes]) -> list[tuple[bytes, bytes, list[bytes]]]:
    """Split KV.TRANSACT into its clauses, each a verb, a key and further arguments. Raises `CallerError`."""
    found = []
    at = 1
    while at < len(arguments):
        verb = arguments[at].upper()
        start, end = at + 2, at + _TRANSACT_CLAUSE_LENGTHS.get(verb, len(arguments))
        if verb in TRANSACT_PUSHES and start < len(arguments):
            end = start + 1 + parse_integer(arguments[start], "the number of arguments", 1, INTEGER_MAX)
            start += 1
        if end > len(arguments):
            raise CallerError(
                "expected one of these clauses: IF key context, PUT key value content-type ttl, DEL key, "
                "LPUSH|RPUSH|XADD key count argument …"
            )
        found.append((verb, arguments[at + 1], arguments[start:end]))
        at = end
    return found


def _unknown_option_message(name: bytes, known: Mapping[bytes, object]) -> str:
    shown = name[:32].decode("latin-1")
    if not known:
        return f"syntax error: unknown option '{shown}'; this command has no options"
    return (
        f"syntax error: unknown option '{shown}'. Supported options: {', '.join(option.decode() for option in known)}"
    )


SCAN_OPTIONS: Final[dict[bytes, Convert]] = {
    b"MATCH": bytes,
    b"COUNT": integer_option("COUNT", 1, INTEGER_MAX, beyond="syntax error"),
    b"TYPE": bytes,
}


class TimeoutPassed(Exception):
    """The command's TIMEOUT passed before it could start."""


def time_left(limit: TimeLimit, waited_ms: int, age: FrameAge, clock: Clock) -> int:
    """Return what is left of a command's time limit (0 means no limit) after it has waited for `waited_ms`.

    If the command carries its send time, the limit counts from then. A late write must not run, because its client may
    have given up and written the key again through another node.
    """
    limit_ms, sent_ms, _ = limit
    if sent_ms != NOT_GIVEN:
        limit_ms -= int(age.of(sent_ms, clock.monotonic_ms()))
        if limit_ms <= 0:
            raise TimeoutPassed
        return limit_ms
    if not limit_ms or not waited_ms:
        return limit_ms
    if limit_ms <= waited_ms:
        raise Overloaded(QUEUE_TIMEOUT_MESSAGE)
    return limit_ms - waited_ms


def sort_clauses(arguments: list[bytes]) -> list[tuple[bytes, list[bytes]]]:
    """Return the options of SORT or SORT_RO, each with its values. Raises `CallerError`."""
    counts = {b"BY": 1, b"GET": 1, b"LIMIT": 2, b"ASC": 0, b"DESC": 0, b"ALPHA": 0}
    return split_clauses(arguments, 2, {**counts, b"STORE": 1} if arguments[0].upper() == b"SORT" else counts)
