"""Minting of epochs: the node-wide counter, and how it stays ahead of every crash, and of every copy of its store.

An epoch may be used only when the disk already says that it is used up. So the store reserves a block of epochs,
synced, before the first of them is minted; after any stop the counter goes on above the last reserved block. A store
that is an older copy of itself does not know what its later incarnation has reserved, nor does a fresh one, so each
incarnation begins where the clock says, if that is higher (`first_epoch`).

A damaged counter is never believed: one flipped bit could make it smaller, and every dot after it one that was issued
before. The node then does not start, and says why.

The floor is the oldest epoch that the store vouches for. It is raised, durably, when the store is opened and may have
forgotten writes: the machine went down, or this is a copy of a store that was in use, or one that was set back. A store
that was closed properly, and may be a copy of all that, raises it until its peers say that it is not (`incarnations`).
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from quorate.base.errors import Overloaded, StartupError, StorageError
from quorate.base.ports import Clock, Engine, OpenReport, Rng, Space, Witness
from quorate.dynamo.versions.actor import BIRTH_RANDOM_BITS, EpochCounter, first_epoch
from quorate.storage.documents import load, sealed

EPOCH_KEY = b"epochs"
EPOCHS_PER_BLOCK = 65_536
EPOCHS_SKIPPED_MAX = 131_072
"""By a store that may be a copy, so that two copies go on in different places."""
EPOCHS_MARGIN = 32_768


class _Persisted(msgspec.Struct, array_like=True):
    ceiling: int
    floor: int
    former_floor: int = 0
    """What the floor is again once the peers know of no later incarnation of this store; 0: it stays."""


class Epochs:
    """The epoch counter of one store, persisted in its META space."""

    def __init__(
        self, *, member: int, engine: Engine, clock: Clock, rng: Rng, on_failure: Callable[[StorageError], None]
    ) -> None:
        self._engine = engine
        self._member = member
        self._clock = clock
        self._rng = rng
        self._on_failure = on_failure
        self._reserving = False
        self._ceiling = 0
        """What is written."""
        self._former_floor = 0
        self._ready: Callable[[], None] = _nothing
        raw = load(engine, EPOCH_KEY)
        self.is_first_start = raw is None
        if raw is None:
            self.born = self.floor = first_epoch(clock.wall_ms(), rng.below(1 << BIRTH_RANDOM_BITS))
        else:
            persisted = msgspec.msgpack.decode(raw, type=_Persisted)
            self.born = self._above(persisted.ceiling, engine.report.witness == Witness.AGREES)
            self.floor, self._former_floor = persisted.floor, persisted.former_floor
            self._judge(engine.report, persisted.ceiling)
        self._counter = EpochCounter(member, self.born)

    def _judge(self, report: OpenReport, ceiling: int) -> None:
        """Raise the floor if this store may have forgotten events, and write that down before any sync settles what
        the report says."""
        if report.may_have_lost_writes or report.witness == Witness.DISAGREES:
            self.floor, self._former_floor = self.born, 0
        elif report.witness == Witness.SILENT:
            self.floor, self._former_floor = self.born, self._former_floor or self.floor
        else:
            return
        self._write(ceiling)

    def start(self, ready: Callable[[], None]) -> None:
        """Reserve the first block; `ready` is called when it is on the disk."""
        self._ready = ready
        self._reserve()

    def mint(self) -> int:
        """A new actor. Raises `Overloaded` if the next block is not reserved yet."""
        if self._counter.needs_reservation(EPOCHS_MARGIN):
            if not self._reserving:
                self._reserve()
            if self._counter.needs_reservation(1):
                raise Overloaded("the node waits for its disk to reserve epochs; ask again shortly")
        return self._counter.mint()

    def vouch(self) -> None:
        """This store is the latest state of itself: its markers of before count again."""
        if self._former_floor:
            self.floor, self._former_floor = self._former_floor, 0
            try:
                self._write(self._ceiling)
            except StorageError as error:
                self._on_failure(error)

    def distrust(self, known_epoch: int) -> int:
        """This store has forgotten an incarnation that minted `known_epoch`, or more: trust no marker, and go on above
        all that may have been used. Returns the next epoch."""
        above = self._above(max(known_epoch, self._counter.ceiling), certain=False)
        self._counter = EpochCounter(self._member, above)
        self.born = self.floor = above
        self._former_floor = 0
        self._reserve()
        return above

    def pass_over(self, known_epoch: int, done: Callable[[], None]) -> None:
        """Records of another cluster come in, whose member with this one's number has used epochs up to `known_epoch`,
        and may have used others until now. Use none of them from the call of `done` on, unless the disk has failed.

        Until then the old epochs are used, so no put has to wait for the disk.
        """
        counter = EpochCounter(self._member, self._above(max(known_epoch, self._ceiling), certain=False))

        def reserved(durable: bool) -> None:
            if durable and counter.next_epoch > self._counter.next_epoch:
                counter.reserve(EPOCHS_PER_BLOCK)
                self._counter, self._reserving = counter, False
            done()

        self._make_durable(counter.ceiling + EPOCHS_PER_BLOCK, reserved)

    @property
    def reserved(self) -> int:
        """Above every epoch that this store has used."""
        return self._ceiling

    def _above(self, ceiling: int, certain: bool) -> int:
        """Where to go on after an incarnation that had reserved epochs up to `ceiling`, and was the last one if that is
        `certain`."""
        if not certain:
            # Should the clock be behind, the random part keeps two copies of one store apart.
            ceiling += self._rng.below(EPOCHS_SKIPPED_MAX)
        try:
            return max(ceiling, first_epoch(self._clock.wall_ms(), self._rng.below(1 << BIRTH_RANDOM_BITS)))
        except StartupError:
            return ceiling  # Only a new store needs a clock that is right.

    def _reserve(self) -> None:
        self._reserving = True
        counter = self._counter

        def reserved(durable: bool) -> None:
            if durable and counter is self._counter:  # Else another has taken its place since.
                self._reserving = False
                counter.reserve(EPOCHS_PER_BLOCK)
                ready, self._ready = self._ready, _nothing
                ready()

        self._make_durable(counter.ceiling + EPOCHS_PER_BLOCK, reserved)

    def _make_durable(self, ceiling: int, done: Callable[[bool], None]) -> None:
        """Bring a new ceiling to the disk; `done(durable)` follows."""

        def synced(error: StorageError | None) -> None:
            if error is not None:
                self._on_failure(error)
            done(error is None)

        try:
            self._write(max(ceiling, self._ceiling))
            self._engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _write(self, ceiling: int) -> None:
        self._ceiling = ceiling
        document = sealed(msgspec.msgpack.encode(_Persisted(ceiling, self.floor, self._former_floor)))
        self._engine.write([(Space.META, EPOCH_KEY, document)])


def _nothing() -> None:
    pass
