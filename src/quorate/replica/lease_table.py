"""The rules of quorum leases, and the table in which a replica keeps those it has granted.

A key can have two coordinators whenever a replica leaves, returns or seems slow, because each node chooses the
coordinator from its own view of the cluster. A command that depends on the old value therefore acquires a lease from a
majority of the replicas before it reads, and ends it when a majority has its write
(`node.available.leases.quorum_lease`). Any two majorities overlap, so the next holder reads that write. A lease's
*mode* decides which other leases it excludes.

A grant expires, because its holder may have died. But the holder may only be paused, and write later. Two rules keep
that late write from doing harm:
- The write must have an HLC time before `Grant.until`, and later holders write after that time. So it loses to their
  writes under last-write-wins.
- The write is acknowledged only if the lease was held throughout.

The oldest refused request is granted next. Otherwise a busy coordinator could keep the key's lease forever.

A command that *takes* data (a pop, GETDEL, or a *move* such as RENAME) fails without a lease, because two clients could
get the same data. With several regions it also needs a lease in the first region that stores the key
(`node.available.leases.first_region`). The same applies to a GETSET that finds a counter, and so resets it.

A lease that expires, or whose write fails, may leave a pop or GETDEL *in doubt*: its data may or may not be removed.
Later holders then list what they take in *take records* (`values.crdt.takes`).

Grants are kept in memory, so a restarted node grants nothing for `HOLD_MS`.

Two simpler designs fail. An explicit handover of keys to a returning node fails if that node was only paused, because
the node does not know that it was away. Redoing a write that proves to be concurrent could discard the other write,
which may already be acknowledged.
"""

from typing import Final

from quorate.values.crdt.takes import TAKE_RECORDS_KEPT_MS

WRITE: Final = 0
"""The lease mode for a write that depends on the old value (see `needs_lease`)."""
MOVE: Final = 1
"""The lease mode that locks the key of a …STORE command or a pop in doubt (`node.available.leases.move_locks`)."""
EXPIRE: Final = 2
"""The lease mode for a change of a string's TTL. It excludes only `MOVE`, because a concurrent move could copy the
value with its old TTL. Other writes merge with the change."""
TAKE: Final = 3
"""The lease mode for a pop, GETDEL or move on a key that is stored in several regions. The first of those regions
grants it."""
_EXCLUDED_MODES: Final = ((WRITE, MOVE), (WRITE, MOVE, EXPIRE), (MOVE,), (TAKE,))
"""For each lease mode, the modes that cannot be granted on the same key at the same time."""

HOLD_MS: Final = 200
"""The shortest time for which a grant excludes other holders."""
QUEUE_PLACE_KEPT_MS: Final = 60
"""How long a refused request keeps its place in the queue for the lease."""
FIRST_REGION_ROUND_TRIPS: Final = 8
"""Round trips added to the timeout of a command that needs a `TAKE` lease: three for the command itself, and the rest
for waiting in line."""
EXPIRED_GRANT_KEPT_MS: Final = 60_000
"""How long a replica remembers an expired grant, unless it grants the lease to another request first."""
GRANTS_MAX: Final = 100_000
LOCK_EXPIRED_ERROR: Final = "another command has taken the key's turn, and nothing was written; repeat the command"
"""The error text for a command whose lease has expired, and was granted to another command."""


class Grant:
    """One request for a lease at one replica, which has granted or refused it."""

    def __init__(self, member: int, number: int, key: bytes, mode: int, since_ms: int, until: int) -> None:
        """`since_ms` is the Unix time when the command began to wait. `until` is the latest HLC time that its write may
        have."""
        self.member = member
        self.number = number
        self.key = key
        self.mode = mode
        self.since_ms = since_ms
        self.until = until
        self.is_target = False
        """True for a lease on the destination key of a command such as SUNIONSTORE. Once it has expired, it is revoked
        only when another `MOVE` lease is granted."""
        self.is_granted = False
        self.ends_ms = 0.0


class LeaseTable:
    """The leases that one replica has granted, and the refused requests that are next in line."""

    def __init__(self) -> None:
        self._grants_by_request: dict[tuple[int, int], Grant] = {}
        """All lease requests, by the requesting member and the request's number, oldest first."""
        self._grants_by_key: dict[tuple[bytes, int], dict[tuple[int, int], Grant]] = {}
        """All requests, grouped by key and mode."""
        self._last_refused: dict[tuple[bytes, int, int], Grant] = {}
        """The last refused request for each key, mode and member."""
        self.latest_expired_grant_end = 0
        """The latest `Grant.until` of all expired grants that were revoked. New holders must write after this time."""
        self._in_doubt_until_ms: dict[bytes, float] = {}
        """Maps each key with a pop or GETDEL of unknown outcome to the time until which lease holders must write
        take records. The oldest key comes first."""
        self._all_in_doubt_ms = float("-inf")

    def grants(self, asked: Grant, hold_ms: float, now_ms: float, round_trip_ms: float = 0.0) -> bool:
        """Grant the lease for `hold_ms` and return True, or else put `asked` in line. It keeps its place for an extra
        `round_trip_ms`, which a distant node needs to ask again."""
        self._forget_oldest(now_ms)
        place = (asked.key, asked.mode, asked.member)
        if place in self._last_refused:
            self._remove_grant(self._last_refused[place])
        name = (asked.member, asked.number)
        if name in self._grants_by_request or len(self._grants_by_request) >= GRANTS_MAX:
            return name in self._grants_by_request and self._grants_by_request[name].is_granted
        rivals = self._conflicting_grants(asked)
        asked.is_granted = not any(one.ends_ms > now_ms and _has_priority_over(one, asked) for one in rivals)
        if asked.is_granted:
            for one in rivals:
                if one.ends_ms <= now_ms and (asked.mode == MOVE or not one.is_target):
                    self._revoke_grant(one, now_ms)
        else:
            self._last_refused[place] = asked
        asked.ends_ms = now_ms + (hold_ms if asked.is_granted else QUEUE_PLACE_KEPT_MS + round_trip_ms)
        self._grants_by_request[name] = asked
        self._grants_by_key.setdefault((asked.key, asked.mode), {})[name] = asked
        return asked.is_granted

    def end(self, member: int, number: int, is_in_doubt: bool = False, now_ms: float = 0.0) -> bool:
        """End a lease. Returns True if it was granted, and has not since been revoked for another request."""
        grant = self._grants_by_request.get((member, number))
        if grant is None:
            return False
        if is_in_doubt:
            self._note_in_doubt(grant, now_ms)
        self._remove_grant(grant)
        return grant.is_granted

    def has_request(self, key: bytes, mode: int) -> bool:
        """True if a lease of this `mode` was requested for `key`, and has been neither ended nor forgotten."""
        return (key, mode) in self._grants_by_key

    def needs_take_records(self, granted: Grant, now_ms: float) -> bool:
        """True if a pop or GETDEL under an earlier lease on the key may have an unknown outcome. If `granted` is a
        `WRITE` or `MOVE` lease, this is also True while the key has another `WRITE` lease that was granted and never
        ended."""
        if now_ms < max(self._all_in_doubt_ms, self._in_doubt_until_ms.get(granted.key, now_ms)):
            return True
        writes = self._grants_by_key.get((granted.key, WRITE)) if granted.mode <= MOVE else None
        return writes is not None and any(one.is_granted and one is not granted for one in writes.values())

    def suspect_all(self, since_ms: float) -> None:
        """Assume that any key may have a pop or GETDEL of unknown outcome, because this node does not know how the
        leases before `since_ms` ended."""
        self._all_in_doubt_ms = max(self._all_in_doubt_ms, since_ms + TAKE_RECORDS_KEPT_MS)

    def _note_in_doubt(self, grant: Grant, now_ms: float) -> None:
        until_ms = grant.ends_ms + TAKE_RECORDS_KEPT_MS
        self._in_doubt_until_ms[grant.key] = max(until_ms, self._in_doubt_until_ms.pop(grant.key, until_ms))
        oldest = next(iter(self._in_doubt_until_ms))
        if self._in_doubt_until_ms[oldest] <= now_ms or len(self._in_doubt_until_ms) > GRANTS_MAX:
            self._all_in_doubt_ms = max(self._all_in_doubt_ms, self._in_doubt_until_ms.pop(oldest))

    def _conflicting_grants(self, asked: Grant) -> list[Grant]:
        """The requests that conflict with `asked`. `WRITE` and `MOVE` requests from the same member do not conflict,
        because that member orders them itself."""
        found: list[Grant] = []
        for mode in _EXCLUDED_MODES[asked.mode]:
            if others := self._grants_by_key.get((asked.key, mode)):
                is_ordered = max(mode, asked.mode) <= MOVE
                found += [one for one in others.values() if not (is_ordered and one.member == asked.member)]
        moves = self._grants_by_key.get((asked.key, MOVE)) if asked.mode == WRITE else None
        if moves and any(one.is_granted and one.member == asked.member for one in moves.values()):
            # Let this write skip the queue, to avoid a deadlock: the queued requests wait for this member's `MOVE`
            # lease, and the move waits for this write.
            return [one for one in found if one.is_granted]
        return found

    def _forget_oldest(self, now_ms: float) -> None:
        for _ in range(2):
            oldest = next(iter(self._grants_by_request.values()), None)
            if oldest is None or now_ms < oldest.ends_ms + EXPIRED_GRANT_KEPT_MS:
                return
            self._revoke_grant(oldest, now_ms)

    def _revoke_grant(self, grant: Grant, now_ms: float) -> None:
        if grant.is_granted and grant.mode in (WRITE, TAKE):
            self._note_in_doubt(grant, now_ms)
        if grant.is_granted:
            self.latest_expired_grant_end = max(self.latest_expired_grant_end, grant.until)
        self._remove_grant(grant)

    def _remove_grant(self, grant: Grant) -> None:
        name, others = (grant.member, grant.number), self._grants_by_key[grant.key, grant.mode]
        del self._grants_by_request[name], others[name]
        if not others:
            del self._grants_by_key[grant.key, grant.mode]
        if not grant.is_granted:
            del self._last_refused[grant.key, grant.mode, grant.member]


def _has_priority_over(one: Grant, other: Grant) -> bool:
    return one.is_granted or (one.since_ms, one.member, one.mode) < (other.since_ms, other.member, other.mode)
