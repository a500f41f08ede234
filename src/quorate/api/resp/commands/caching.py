"""CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO, with which clients keep caches of their own (`tracking`)."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from quorate.api.arguments import integer
from quorate.api.resp import replies
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import INTEGER_MAX, clauses
from quorate.api.resp.tracking import Tracker, member_of
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.node.notifications.protocol import LEVEL, NEEDS_LEVEL, TRACKS

_FLAGS: Final = (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP")
_NO_TARGET: Final = "The client ID you want redirect to does not exist, or belongs to another user"
_AGAIN: Final = "before disabling tracking for this client, and then re-enabling it with a different mode"


def turn_on(connection: RespConnection, words: list[bytes]) -> None:
    """CLIENT TRACKING ON [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN | OPTOUT] [NOLOOP]"""
    server = connection.server
    if server.store.level() < LEVEL:
        raise CallerError(NEEDS_LEVEL)
    given = list(clauses(words, 0, {b"REDIRECT": 1, b"PREFIX": 1, **dict.fromkeys(_FLAGS, 0)}))
    options = {name for name, _ in given if name in _FLAGS}
    redirects = [integer(values[0], "the client id", 1, INTEGER_MAX) for name, values in given if name == b"REDIRECT"]
    if len(redirects) > 1:
        raise CallerError("A client can only redirect to a single other client")
    prefixes = _checked_prefixes(connection.tracker, options, [one[0] for name, one in given if name == b"PREFIX"])
    pending, account = connection.pending_reply(), connection.account
    connection.runs_alone = True  # Later reads must wait until all nodes report their writes.

    def finish(reply: bytes) -> None:
        connection.runs_alone = False
        pending.fill(reply)

    def start() -> None:
        tracker = connection.tracker = server.tracking.trackers.setdefault(connection.number, Tracker(connection))
        tracker.options, tracker.prefixes, tracker.redirect = options, prefixes, sum(redirects)
        if prefixes:
            server.tracking.broadcasts[connection.number] = tracker

        def ready() -> None:
            tracker.is_ready = True
            finish(replies.OK)

        server.store.notifications.listen(TRACKS, ready)

    def on_target(users: list[bytes] | Failure) -> None:
        if isinstance(users, Failure):
            finish(replies.failure(users))
        elif connection.open and users and (account.everything or users == [account.name.encode()]):
            start()
        else:
            finish(replies.error("ERR", _NO_TARGET))

    if not redirects:
        start()
    elif member_of(redirects[0]) == server.store.self_number():
        on_target(server.answer([b"USER", b"%d" % redirects[0]]))
    else:
        server.store.notifications.ask([b"USER", b"%d" % redirects[0]], on_target, member_of(redirects[0]))


def _checked_prefixes(tracker: Tracker | None, options: set[bytes], added: list[bytes]) -> list[bytes]:
    """Return all prefixes of a client with BCAST, or none. Raises `CallerError` for contradictory options."""
    before = options if tracker is None else tracker.options
    if added and b"BCAST" not in options:
        raise CallerError("PREFIX option requires BCAST mode to be enabled")
    if (b"BCAST" in before) != (b"BCAST" in options):
        raise CallerError(f"You can't switch BCAST mode on/off {_AGAIN}")
    if b"BCAST" in options and options & {b"OPTIN", b"OPTOUT"}:
        raise CallerError("OPTIN and OPTOUT are not compatible with BCAST")
    if {b"OPTIN", b"OPTOUT"} <= options:
        raise CallerError("You can't use both OPTIN and OPTOUT")
    if {b"OPTIN", b"OPTOUT"} <= options | before:
        raise CallerError(f"You can't switch OPTIN/OPTOUT mode {_AGAIN}")
    prefixes = sorted({*added, *([] if tracker is None else tracker.prefixes)})
    if len(prefixes) > limits.TRACKED_PREFIXES_MAX or any(len(one) > limits.KEY_BYTES_MAX for one in added):
        raise CallerError(f"a client has at most {limits.TRACKED_PREFIXES_MAX} prefixes, each no longer than a key")
    for shorter, longer in pairwise(prefixes):
        if longer.startswith(shorter):
            raise CallerError(f"Prefix '{replies.shown(longer)}' overlaps with '{replies.shown(shorter)}'")
    return prefixes or [b""] * (b"BCAST" in options)


def caching(tracker: Tracker | None, choice: bytes) -> None:
    """CLIENT CACHING YES | NO"""
    mode = {b"YES": b"OPTIN", b"NO": b"OPTOUT"}.get(choice)
    if mode is None:
        raise CallerError("syntax error; CLIENT CACHING takes YES or NO")
    if tracker is None or mode not in tracker.options:
        raise CallerError(f"CLIENT CACHING {choice.decode()} needs tracking in {mode.decode()} mode")
    tracker.caching = True


def redirect_of(tracker: Tracker | None) -> int:
    return -1 if tracker is None else tracker.redirect


def describe(tracker: Tracker | None) -> dict[str, object]:
    """CLIENT TRACKINGINFO"""
    if tracker is None:
        return {"flags": ["off"], "redirect": -1, "prefixes": []}
    flags = [b"on", *[flag.lower() for flag in _FLAGS if flag in tracker.options]]
    flags += [b"caching-yes" if b"OPTIN" in tracker.options else b"caching-no"] * tracker.caching
    flags += [b"broken_redirect"] * tracker.is_broken
    return {"flags": flags, "redirect": tracker.redirect, "prefixes": tracker.prefixes}
