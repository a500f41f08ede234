"""Turns: short leases on a key of an always-writable bucket, which each replica grants.

Nodes choose a key's coordinator by their own view of the replicas, so there are two whenever a replica leaves, returns
or seems slow. A command that builds on the old value therefore takes a turn from a majority of the replicas before it
reads, and ends it when a majority has its write (`node.leases.quorum_lease`). Two majorities overlap, so the next
holder reads that write.

A grant expires, because its holder may have died. The holder may also be paused, and write later. Two rules cover that:

- Its write must have an HLC time before `Grant.until`, and later holders write after that time. So under
  last-write-wins, the late write loses to theirs.
- Its write is acknowledged only if the turn has lasted.

Of requests that were refused, the oldest is next. Otherwise a busy coordinator would keep the key for good.

A command that takes data (a pop, GETDEL, a move) is refused without a turn, because two clients could get the same.
With several regions it needs a second turn, in the first region (`node.leases.first_region`). So does a *drain*: a
GETSET whose reply includes increments. Only its coordinator can tell it from other GETSETs, and only after the read.

A turn that expires, or whose write fails, may leave a pop or GETDEL in doubt. Later holders then leave receipts
(`node.leases.takes`).

Grants are kept in memory. A node that has restarted grants nothing for `HOLD_MS`.

Rejected: handing all keys over when a node returns (a paused node does not know that it was away); repeating a write
that turns out to be concurrent (the other may be acknowledged, and lose by its time).
"""

from __future__ import annotations

from typing import Final

from quorate.node.crdt.changes import EXCHANGE, LOCK_SOURCE, PATCH, REMOVE, REMOVE_SEEN, Change, adopts, keeps_expiry
from quorate.node.crdt.elements import EXPIRY, SORTED_SET
from quorate.node.leases.conditional_writes import is_conditional
from quorate.node.leases.takes import COMPLETIONS_KEPT_MS

WRITE: Final = 0
"""For a command that `needs_lease`."""
MOVE: Final = 1
"""For a claim of RENAME, SMOVE or a …STORE (`node.leases.move_locks`)."""
EXPIRE: Final = 2
"""For a change of a string's lifetime. It merges with all other writes, but a move would miss it."""
TAKE: Final = 3
"""In the first of several regions, for a command of any region that takes data."""
_RIVALS: Final = ((WRITE, MOVE), (WRITE, MOVE, EXPIRE), (MOVE,), (TAKE,))

HOLD_MS: Final = 200
"""The shortest time for which a grant keeps others out."""
NEXT_MS: Final = 60
"""How long a refused request keeps its place."""
FIRST_REGION_ROUND_TRIPS: Final = 8
"""Added to the time limit of a command that needs a `TAKE`: three of its own, and those of earlier holders."""
KEPT_MS: Final = 60_000
"""How long a grant lasts that nothing takes over."""
GRANTS_MAX: Final = 100_000
LOCK_LAPSED: Final = "another command has taken the key's turn, and nothing was written; repeat the command"


def needs_lease(changes: tuple[Change, ...]) -> bool:
    """True if these changes edit the old value, take it or a part of it, have a condition, or set its lifetime."""
    first = changes[0]
    if first.action in (PATCH, EXCHANGE, REMOVE) or keeps_expiry(changes):
        return True
    if adopts(changes):
        return is_conditional(changes)
    return bool(first.conditions) and (first.name == EXPIRY or first.name[:1] == SORTED_SET)


def takes_data(changes: tuple[Change, ...]) -> bool:
    """True for a pop or GETDEL."""
    first = changes[0]
    return (first.action == REMOVE and first.value == b"") or (first.action == EXCHANGE and first.value is None)


def may_drain(changes: tuple[Change, ...]) -> bool:
    """True for GETSET and SET with GET. A plain SET begins with a `CLEAR`."""
    return changes[0].action == EXCHANGE and changes[0].value is not None


def is_of_move(changes: tuple[Change, ...]) -> bool:
    """True if these changes begin or complete a move at its source. The move's claim holds their turn."""
    return changes[0].action in (LOCK_SOURCE, REMOVE_SEEN) or (adopts(changes) and not changes[1].name)


class Grant:
    """One request for a turn, at one replica."""

    def __init__(self, member: int, number: int, key: bytes, kind: int, since_ms: int, until: int) -> None:
        """`since_ms`: when its command began to wait, in Unix time. `until`: an HLC time."""
        self.member = member
        self.number = number
        self.key = key
        self.kind = kind
        self.since_ms = since_ms
        self.until = until
        self.is_target = False
        """It is for the claim of a target. After its time others go ahead, but only another claim takes it over."""
        self.is_granted = False
        self.ends_ms = 0.0


class LeaseTable:
    """The turns that one replica has granted, and the requests that are next."""

    def __init__(self) -> None:
        self._all: dict[tuple[int, int], Grant] = {}
        """By member and number, the oldest first."""
        self._by_key: dict[tuple[bytes, int], dict[tuple[int, int], Grant]] = {}
        """The same, by key and kind."""
        self._refused: dict[tuple[bytes, int, int], Grant] = {}
        """The last refused request of each key, kind and member."""
        self.expired_until = 0
        """No holder whose grant was taken over writes with a later HLC time."""
        self._in_doubt: dict[bytes, float] = {}
        """Until when each key needs receipts, in the order of their doubts."""
        self._all_in_doubt_ms = float("-inf")

    def grants(self, asked: Grant, hold_ms: float, now_ms: float, round_trip_ms: float = 0.0) -> bool:
        """Grant the turn for `hold_ms`, or note that `asked` waits. A distant node needs a round trip to ask again."""
        self._forget_oldest(now_ms)
        place = (asked.key, asked.kind, asked.member)
        if place in self._refused:
            self._remove(self._refused[place])
        name = (asked.member, asked.number)
        if name in self._all or len(self._all) >= GRANTS_MAX:
            return name in self._all and self._all[name].is_granted
        rivals = self._rivals(asked)
        asked.is_granted = not any(one.ends_ms > now_ms and _precedes(one, asked) for one in rivals)
        if asked.is_granted:
            for one in rivals:
                if one.ends_ms <= now_ms and (asked.kind == MOVE or not one.is_target):
                    self._take_over(one, now_ms)
        else:
            self._refused[place] = asked
        asked.ends_ms = now_ms + (hold_ms if asked.is_granted else NEXT_MS + round_trip_ms)
        self._all[name] = asked
        self._by_key.setdefault((asked.key, asked.kind), {})[name] = asked
        return asked.is_granted

    def end(self, member: int, number: int, is_in_doubt: bool = False, now_ms: float = 0.0) -> bool:
        """Returns whether the turn was granted, and has not been taken over."""
        grant = self._all.get((member, number))
        if grant is None:
            return False
        if is_in_doubt:
            self._doubt(grant, now_ms)
        self._remove(grant)
        return grant.is_granted

    def needs_receipts(self, granted: Grant, now_ms: float) -> bool:
        """True if an earlier turn may have left a take in doubt. One of the same member may never have ended."""
        if now_ms < max(self._all_in_doubt_ms, self._in_doubt.get(granted.key, now_ms)):
            return True
        writes = self._by_key.get((granted.key, WRITE)) if granted.kind <= MOVE else None
        return writes is not None and any(one.is_granted and one is not granted for one in writes.values())

    def doubt_all(self, since_ms: float) -> None:
        """This replica does not know how the turns before `since_ms` have ended."""
        self._all_in_doubt_ms = max(self._all_in_doubt_ms, since_ms + COMPLETIONS_KEPT_MS)

    def _doubt(self, grant: Grant, now_ms: float) -> None:
        until_ms = grant.ends_ms + COMPLETIONS_KEPT_MS
        self._in_doubt[grant.key] = max(until_ms, self._in_doubt.pop(grant.key, until_ms))
        oldest = next(iter(self._in_doubt))
        if self._in_doubt[oldest] <= now_ms or len(self._in_doubt) > GRANTS_MAX:
            self._all_in_doubt_ms = max(self._all_in_doubt_ms, self._in_doubt.pop(oldest))

    def _rivals(self, asked: Grant) -> list[Grant]:
        """A coordinator puts its own writes and moves in order. It does not do that for other kinds."""
        found: list[Grant] = []
        for kind in _RIVALS[asked.kind]:
            if others := self._by_key.get((asked.key, kind)):
                is_ordered = max(kind, asked.kind) <= MOVE
                found += [one for one in others.values() if not (is_ordered and one.member == asked.member)]
        moves = self._by_key.get((asked.key, MOVE)) if asked.kind == WRITE else None
        if moves and any(one.is_granted and one.member == asked.member for one in moves.values()):
            return [one for one in found if one.is_granted]  # The others wait for the move, and it for this write.
        return found

    def _forget_oldest(self, now_ms: float) -> None:
        for _ in range(2):
            oldest = next(iter(self._all.values()), None)
            if oldest is None or now_ms < oldest.ends_ms + KEPT_MS:
                return
            self._take_over(oldest, now_ms)

    def _take_over(self, grant: Grant, now_ms: float) -> None:
        if grant.is_granted and grant.kind in (WRITE, TAKE):
            self._doubt(grant, now_ms)
        if grant.is_granted:
            self.expired_until = max(self.expired_until, grant.until)
        self._remove(grant)

    def _remove(self, grant: Grant) -> None:
        name, others = (grant.member, grant.number), self._by_key[grant.key, grant.kind]
        del self._all[name], others[name]
        if not others:
            del self._by_key[grant.key, grant.kind]
        if not grant.is_granted:
            del self._refused[grant.key, grant.kind, grant.member]


def _precedes(one: Grant, other: Grant) -> bool:
    return one.is_granted or (one.since_ms, one.member, one.kind) < (other.since_ms, other.member, other.kind)
