"""The history of a run: the clients' requests and their replies, which the checks inspect.

One `WriteEntry` is one logical write, including its retries with the same operation id. Its outcome is ok if any
attempt was acknowledged, and failed if every attempt is known to have had no effect. Otherwise it is unknown, also
while an attempt is in progress.
"""

from typing import Final, Literal

import msgspec

from quorate.dynamo.versions.record import TOMBSTONE, Dot, Sibling, VersionVector

Outcome = Literal["ok", "failed", "unknown"]

Source = Literal["", "put", "read"]
"""The origin of a context: the reply to the client's own put, or a read. Empty if there is no context."""

OK: Final = "ok"
FAILED: Final = "failed"
UNKNOWN: Final = "unknown"


MAJORITY: Final = 2
"""A majority of three replicas, and also of two."""


class Ack(msgspec.Struct):
    """One acknowledged attempt at a write: its start and end in simulated time, and the returned context's clock."""

    invoked_us: int
    completed_us: int
    clock: VersionVector
    write_replicas: int = 0
    """Number of replicas that held the write durably when it was acknowledged. It may differ from w."""


class WriteEntry(msgspec.Struct):
    """A put or a delete. No two puts have the same `value`, and no two writes share an `operation` id."""

    number: int
    storage_key: bytes
    value: bytes
    delete: bool = False
    operation: int = 0
    context: VersionVector | None = None
    """The clock of the client's context. None if the write has no context, and so replaces all existing values."""
    w: int = 2
    """The write quorum. 0 if the write uses its bucket's w, and that setting changes during the run."""
    strict: bool = True
    """True if only replicas of the key count towards `w`, and fallbacks do not."""
    invoked_us: int = 0
    attempts_open: int = 0
    attempts_unknown: int = 0
    acks: list[Ack] = []
    session: int = 0
    """The number of the writing client. 0 if its session guarantees are not checked."""
    context_source: Source = ""
    follows: WriteEntry | None = None
    """The client's earlier put whose reply supplied the context."""
    shown: list[Sibling] = []
    """The siblings returned by the read that supplied the context."""
    region: str = ""
    """The region that accepted the write."""
    everywhere: bool = False
    """True if the bucket has w=each, so an acknowledged write is on a majority in every region."""

    @property
    def outcome(self) -> Outcome:
        if self.acks:
            return OK
        return UNKNOWN if self.attempts_open or self.attempts_unknown else FAILED


class ReadEntry(msgspec.Struct):
    """A get that was answered. Unanswered gets are not recorded."""

    storage_key: bytes
    r: int
    """The read quorum. 0 if the read uses its bucket's r, and that setting changes during the run."""
    invoked_us: int
    completed_us: int
    clock: VersionVector
    siblings: list[Sibling]
    strict: bool = True
    """True if only replicas of the key counted towards `r`, and fallbacks did not."""
    wall_ms: int = 0
    """The time on the slowest wall clock when the read began. 0 if that is unknown because a clock jumped."""
    session: int = 0
    """The number of the reading client. 0 if its session guarantees are not checked."""
    region: str = ""
    """The region that served the read."""


class ListEntry(msgspec.Struct):
    """A complete listing of a strict bucket's keys. `wall_ms` has the same meaning as in `ReadEntry`."""

    bucket: bytes
    invoked_us: int
    completed_us: int
    keys: list[bytes]
    wall_ms: int = 0
    region: str = ""


class LifetimeEntry(msgspec.Struct):
    """An acknowledged change of a key's TTL. `changes` has, for each dot, the sequence number of this change."""

    storage_key: bytes
    invoked_us: int
    expiry_ms: int
    changes: dict[Dot, int]


class History(msgspec.Struct):
    """All operations of one run, and the times at which faults were allowed to destroy data. Lists are in time order.

    - `losses_us`: a replica lost writes, through a wiped disk, or a power cut with `durability=os`.
    - `key_losses_us`: the record of a single key was damaged.
    - `wipes_us`: the subset of `losses_us` that wiped a whole disk.
    """

    writes: list[WriteEntry] = []
    reads: list[ReadEntry] = []
    losses_us: list[int] = []
    listings: list[ListEntry] = []
    key_losses_us: dict[bytes, list[int]] = {}
    wipes_us: list[int] = []
    lifetimes: list[LifetimeEntry] = []
    joined: dict[str, tuple[int, str]] = {}
    """For each region that joined: when its plan began, and the region that it copied its data from."""

    def by_region(self) -> list[History]:
        """Split the history by region, because quorum guarantees hold within one region. Losses count in all regions.

        A region that joins starts with the writes that its source region had acknowledged.
        """
        regions = dict.fromkeys([write.region for write in self.writes] + [read.region for read in self.reads])
        parts = []
        for region in regions:
            joined_us, source = self.joined.get(region, (-1, ""))
            former = [read for read in self.reads if read.region == region and read.invoked_us < joined_us]
            if former:  # The region had left, and joined again.
                written = [write for write in self.writes if write.region == region and write.invoked_us < joined_us]
                parts.append(msgspec.structs.replace(self, writes=written, reads=former))
            writes = [
                write if write.region == region else _as_seen_in_other_regions(write)
                for write in self.writes
                if (write.region == region and write.invoked_us >= joined_us)
                or write.everywhere
                or (write.region == source and write.acks and write.acks[-1].completed_us < joined_us)
            ]
            reads = [read for read in self.reads if read.region == region and read.invoked_us >= joined_us]
            parts.append(msgspec.structs.replace(self, writes=writes, reads=reads))
        return parts

    def lost_since(self, storage_key: bytes, time_us: int) -> bool:
        """True if a fault was allowed to destroy this key, or all keys, at `time_us` or later."""
        return any(losses and losses[-1] >= time_us for losses in (self.losses_us, self.key_losses_us.get(storage_key)))


def _as_seen_in_other_regions(write: WriteEntry) -> WriteEntry:
    """Return a w=each write as other regions see it: stored on a majority, regardless of the writer's w."""
    acks = [msgspec.structs.replace(ack, write_replicas=0) for ack in write.acks]
    return msgspec.structs.replace(write, w=min(write.w, MAJORITY), acks=acks, session=0)


class Violation(msgspec.Struct, frozen=True):
    """A failed check. `docs/internals/simulator.md` lists the checks, and `check_name` turns `check` into a name."""

    check: str
    message: str


def same_event(one: Sibling, other: Sibling) -> bool:
    """True if both siblings are copies of the same event, ignoring changes of its TTL."""
    return one == other or _event_identity(one) == _event_identity(other)


def _event_identity(sibling: Sibling) -> tuple[Dot, int, bytes, str, int, int]:
    kind = sibling.kind == TOMBSTONE
    return sibling.dot, sibling.time, sibling.value, sibling.content_type, kind, sibling.operation


def covers(clock: VersionVector, dot: Dot) -> bool:
    """True if `clock` includes the event `dot`."""
    return clock.get(dot[0], 0) >= dot[1]
