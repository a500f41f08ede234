"""What the clients did and what they were told: the material that the checkers judge.

One `WriteEntry` is one write as its user means it; retries with its operation id are the same entry. Its outcome is
ok if any attempt was acknowledged, failed if every attempt is known not to have been done, and unknown otherwise,
also while an attempt is still under way.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from quorate.dynamo.versions.record import TOMBSTONE, Dot, Sibling, VersionVector

Outcome = Literal["ok", "failed", "unknown"]

Source = Literal["", "put", "read"]
"""Where a context came from: from the answer to an own put, or from a read; "": there is none."""

OK: Final = "ok"
FAILED: Final = "failed"
UNKNOWN: Final = "unknown"


MAJORITY: Final = 2
"""Of three replicas, and of two."""


class Ack(msgspec.Struct):
    """One acknowledged attempt: the interval (true time) and the clock of the context that came back."""

    invoked_us: int
    completed_us: int
    clock: VersionVector
    write_replicas: int = 0
    """How many replicas held it durably at that moment, whatever was asked for."""


class WriteEntry(msgspec.Struct):
    """A put or a delete. `value` is unique among all puts, `operation` among all writes that have one."""

    number: int
    storage_key: bytes
    value: bytes
    delete: bool = False
    operation: int = 0
    context: VersionVector | None = None
    """The clock of the context that the client supplied; None: no context, so it replaces everything that is there."""
    w: int = 2
    """0: as the bucket says, whose w changes."""
    strict: bool = True
    """Only replicas of the key count towards `w`."""
    invoked_us: int = 0
    attempts_open: int = 0
    attempts_unknown: int = 0
    acks: list[Ack] = []
    session: int = 0
    """The number of the client that wrote it; 0: of nobody whose session is judged."""
    context_source: Source = ""
    follows: WriteEntry | None = None
    """The own put whose answer gave the context."""
    shown: list[Sibling] = []
    """What the read had shown whose answer gave the context."""
    region: str = ""
    """Where it was written."""
    everywhere: bool = False
    """Its bucket has w=each: when it is acknowledged, a majority of each region has it."""

    @property
    def outcome(self) -> Outcome:
        if self.acks:
            return OK
        return UNKNOWN if self.attempts_open or self.attempts_unknown else FAILED


class ReadEntry(msgspec.Struct):
    """A get that was answered. (One that was not says nothing.)"""

    storage_key: bytes
    r: int
    """0: as the bucket says, whose r changes."""
    invoked_us: int
    completed_us: int
    clock: VersionVector
    siblings: list[Sibling]
    strict: bool = True
    """Only replicas of the key counted towards `r`."""
    wall_ms: int = 0
    """What every clock of the cluster said or had passed when the read began; 0: nobody knows, as some jumped."""
    session: int = 0
    """The number of the client that read; 0: of nobody whose session is judged."""
    region: str = ""
    """Where it was read."""


class ListEntry(msgspec.Struct):
    """A whole listing of a strict bucket's keys that was answered; `wall_ms` as of a read."""

    bucket: bytes
    invoked_us: int
    completed_us: int
    keys: list[bytes]
    wall_ms: int = 0
    region: str = ""


class LifetimeEntry(msgspec.Struct):
    """A change of a key's lifetime that was acknowledged. `changes`: dot → which change of its lifetime this was."""

    storage_key: bytes
    invoked_us: int
    expiry_ms: int
    changes: dict[Dot, int]


class History(msgspec.Struct):
    """Everything of one run. `losses_us`: when a replica legitimately lost writes (a wiped disk, unsynced data);
    `key_losses_us`: the same for single keys, whose record was damaged there; `unsynced_losses_us`: when a machine lost
    unsynced batches, whether or not anything acknowledged may have been among them; `wipes_us`: those of `losses_us`
    that took a whole disk, which is filled anew. All in the order of time."""

    writes: list[WriteEntry] = []
    reads: list[ReadEntry] = []
    losses_us: list[int] = []
    listings: list[ListEntry] = []
    key_losses_us: dict[bytes, list[int]] = {}
    unsynced_losses_us: list[int] = []
    wipes_us: list[int] = []
    lifetimes: list[LifetimeEntry] = []
    joined: dict[str, tuple[int, str]] = {}
    """Region that has joined → (when its plan began, the region that it was filled from)."""

    def by_region(self) -> list[History]:
        """The part of each region: what quorums promise, they promise within one. Losses count everywhere.

        A region that joins begins with what was acknowledged before where it is filled from.
        """
        regions = dict.fromkeys([write.region for write in self.writes] + [read.region for read in self.reads])
        parts = []
        for region in regions:
            joined_us, source = self.joined.get(region, (-1, ""))
            former = [read for read in self.reads if read.region == region and read.invoked_us < joined_us]
            if former:  # It had left before.
                written = [write for write in self.writes if write.region == region and write.invoked_us < joined_us]
                parts.append(msgspec.structs.replace(self, writes=written, reads=former))
            writes = [
                write if write.region == region else _from_elsewhere(write)
                for write in self.writes
                if (write.region == region and write.invoked_us >= joined_us)
                or write.everywhere
                or (write.region == source and write.acks and write.acks[-1].completed_us < joined_us)
            ]
            reads = [read for read in self.reads if read.region == region and read.invoked_us >= joined_us]
            parts.append(msgspec.structs.replace(self, writes=writes, reads=reads))
        return parts

    def lost_since(self, storage_key: bytes, time_us: int) -> bool:
        """Was anything lost legitimately, of this key or of all, at `time_us` or later?"""
        return any(losses and losses[-1] >= time_us for losses in (self.losses_us, self.key_losses_us.get(storage_key)))


def _from_elsewhere(write: WriteEntry) -> WriteEntry:
    """`write` as another region has it, if its bucket has w=each: on a majority, whatever the writer asked for."""
    acks = [msgspec.structs.replace(ack, write_replicas=0) for ack in write.acks]
    return msgspec.structs.replace(write, w=min(write.w, MAJORITY), acks=acks, session=0)


class Violation(msgspec.Struct, frozen=True):
    """One thing that must not be. `check` names the checker: one of the table in `docs/internals/simulator.md`."""

    check: str
    message: str


def same_event(one: Sibling, other: Sibling) -> bool:
    """Are these copies of one event, whatever has become of its lifetime?"""
    return one == other or _event(one) == _event(other)


def _event(sibling: Sibling) -> tuple[Dot, int, bytes, str, int, int]:
    kind = sibling.kind == TOMBSTONE
    return sibling.dot, sibling.time, sibling.value, sibling.content_type, kind, sibling.operation


def covers(clock: VersionVector, dot: Dot) -> bool:
    """Does `clock` know of the event `dot`?"""
    return clock.get(dot[0], 0) >= dot[1]
