"""Keeps the counter of actor epochs on disk (`actor`).

No epoch may be used twice, even after a crash or a restore from an old copy of the data directory. So the store
reserves a block of epochs with an fsync before it uses the first, and resumes above that block's end, the *ceiling*. An
old copy cannot know what was reserved since, so the counter also starts no lower than the wall clock (`first_epoch`).
If the stored counter is damaged, the node refuses to start.

The *floor* is the oldest epoch under which the node may still write. It rises when the store opens and may have lost
writes: after a power failure, or if it is an old copy. If the store cannot tell whether it is an old copy, the floor
stays raised until the peers have confirmed that it is not.
"""

from collections.abc import Callable

import msgspec

from quorate.base.errors import Overloaded, StartupError, StorageError
from quorate.base.ports import Clock, Engine, OpenReport, Rng, Space, Witness
from quorate.dynamo.versions.actor import FIRST_EPOCH_RANDOM_BITS, EpochCounter, first_epoch
from quorate.storage.documents import add_checksum, load

EPOCH_KEY = b"epochs"
EPOCHS_PER_BLOCK = 65_536
EPOCHS_SKIPPED_MAX = 131_072
"""The most epochs that a store skips if it may be a copy. It skips a random number, so that two copies use different
epochs."""
EPOCHS_MARGIN = 32_768
"""The next block of epochs is reserved once fewer than this many are left."""


class _StoredEpochs(msgspec.Struct, array_like=True):
    ceiling: int
    """The first epoch that is not reserved."""
    floor: int
    """The oldest epoch under which the node may still write."""
    former_floor: int = 0
    """The value of `floor` before this store was suspected of being restored from a backup, or 0. It applies again if
    the peers rule that out."""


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
        self._is_reserving = False
        self._ceiling = 0
        """The end of the reserved epochs, as last written to the engine."""
        self._former_floor = 0
        self._on_ready: Callable[[], None] = lambda: None
        raw = load(engine, EPOCH_KEY)
        self.is_first_start = raw is None
        """True if the store had no epoch counter yet."""
        if raw is None:
            self.born = self.floor = first_epoch(clock.wall_ms(), rng.below(1 << FIRST_EPOCH_RANDOM_BITS))
            """`born` is the first epoch of this run. `floor` is the oldest epoch under which the node may write."""
        else:
            persisted = msgspec.msgpack.decode(raw, type=_StoredEpochs)
            self.born = self._unused_epoch_above(persisted.ceiling, engine.report.witness == Witness.AGREES)
            self.floor = persisted.floor
            self._former_floor = persisted.former_floor
            self._raise_floor_if_suspect(engine.report, persisted.ceiling)
        self._counter = EpochCounter(member, self.born)

    def _raise_floor_if_suspect(self, report: OpenReport, ceiling: int) -> None:
        """Stop writing under all earlier epochs if `report` shows that the store may have lost writes.

        The floor is written immediately, because the next fsync erases the evidence of the loss.
        """
        if report.may_have_lost_writes or report.witness == Witness.DISAGREES:
            self.floor = self.born
            self._former_floor = 0
        elif report.witness == Witness.SILENT:
            self._former_floor = self._former_floor or self.floor
            self.floor = self.born
        else:
            return
        self._write_ceiling(ceiling)

    def start(self, ready: Callable[[], None]) -> None:
        """Reserve the first block of epochs, and call `ready` when the reservation is on disk."""
        self._on_ready = ready
        self._reserve_next_block()

    def mint(self) -> int:
        """Return a new actor. Raises `Overloaded` if no reserved epoch is left."""
        if self._counter.needs_reservation(EPOCHS_MARGIN):
            if not self._is_reserving:
                self._reserve_next_block()
            if self._counter.needs_reservation(1):
                raise Overloaded("this node is waiting for its disk before it can assign versions; try again shortly")
        return self._counter.mint()

    def restore_floor(self) -> None:
        """Allow the earlier epochs again, because the peers have confirmed that this store is not an old copy."""
        if self._former_floor:
            self.floor = self._former_floor
            self._former_floor = 0
            try:
                self._write_ceiling(self._ceiling)
            except StorageError as error:
                self._on_failure(error)

    def raise_floor(self, known_epoch: int) -> int:
        """Stop writing under all earlier epochs, and skip any that may have been used. Returns the next epoch.

        Call this when the store turns out to be an old copy: a peer has seen it use `known_epoch`.
        """
        above = self._unused_epoch_above(max(known_epoch, self._counter.ceiling), certain=False)
        self._counter = EpochCounter(self._member, above)
        self.born = self.floor = above
        self._former_floor = 0
        self._reserve_next_block()
        return above

    def skip_epochs_past(self, known_epoch: int, done: Callable[[], None]) -> None:
        """Skip past `known_epoch`, so that this node's actors differ from those in another cluster's backup.

        That cluster may have had a member with this node's number. A restore calls this before it stores the records.
        The old epochs stay in use until `done` is called, so no put waits for the disk. `done` is also called if the
        disk fails.
        """
        counter = EpochCounter(self._member, self._unused_epoch_above(max(known_epoch, self._ceiling), certain=False))

        def reserved(durable: bool) -> None:
            if durable and counter.next_epoch > self._counter.next_epoch:
                counter.reserve(EPOCHS_PER_BLOCK)
                self._counter = counter
                self._is_reserving = False
            done()

        self._make_durable(counter.ceiling + EPOCHS_PER_BLOCK, reserved)

    @property
    def reserved(self) -> int:
        """An epoch that is higher than every epoch that this store has used."""
        return self._ceiling

    def _unused_epoch_above(self, ceiling: int, certain: bool) -> int:
        """Return an unused epoch, at least `ceiling`. Pass `certain=False` if another copy of this store may have used
        higher epochs."""
        if not certain:
            # Skip a random number of epochs, so that two copies of one store differ even if the wall clock is behind.
            ceiling += self._rng.below(EPOCHS_SKIPPED_MAX)
        try:
            return max(ceiling, first_epoch(self._clock.wall_ms(), self._rng.below(1 << FIRST_EPOCH_RANDOM_BITS)))
        except StartupError:
            return ceiling  # The wall clock is wrong, but the stored ceiling is enough to resume.

    def _reserve_next_block(self) -> None:
        self._is_reserving = True
        counter = self._counter

        def reserved(durable: bool) -> None:
            # Ignore the reservation if the counter was replaced during the fsync.
            if durable and counter is self._counter:
                self._is_reserving = False
                counter.reserve(EPOCHS_PER_BLOCK)
                ready = self._on_ready
                self._on_ready = lambda: None
                ready()

        self._make_durable(counter.ceiling + EPOCHS_PER_BLOCK, reserved)

    def _make_durable(self, ceiling: int, done: Callable[[bool], None]) -> None:
        """Write and sync a new ceiling, then call `done(durable)`."""

        def synced(error: StorageError | None) -> None:
            if error is not None:
                self._on_failure(error)
            done(error is None)

        try:
            self._write_ceiling(max(ceiling, self._ceiling))
            self._engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _write_ceiling(self, ceiling: int) -> None:
        self._ceiling = ceiling
        document = add_checksum(msgspec.msgpack.encode(_StoredEpochs(ceiling, self.floor, self._former_floor)))
        self._engine.write([(Space.META, EPOCH_KEY, document)])
