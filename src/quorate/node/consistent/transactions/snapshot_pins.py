"""A member's part in a snapshot (`interface.snapshots`): it pauses transactions, and serves a *pin*, a frozen view of
its store.

After a pause, the member has a cooldown: time without pauses, `SNAPSHOT_REST_FACTOR` times as long as the pause took.
So exports cannot starve commits.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from quorate.base.errors import Overloaded, StorageError
from quorate.base.keyspace import storage_key
from quorate.base.ports import Pin
from quorate.dynamo.gossip.answers import Answers, GatherOperation, serve_questions
from quorate.interface.snapshots import (
    CLOSE,
    DRAIN,
    FREEZE,
    PIN,
    RESUME,
    SNAPSHOT_BYTES_MAX,
    SNAPSHOT_LEASE_MS,
    SNAPSHOT_PAUSE_MS_MAX,
    SNAPSHOT_REST_FACTOR,
    SNAPSHOT_ROWS_MAX,
    SNAPSHOTS_MAX,
    SNAPSHOTS_PER_BUCKET_MAX,
)
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import Wait, run, together
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.messages import SnapshotRead, SnapshotReply, SnapshotRows, SnapshotStep
from quorate.replica.pages.page_logs import LoggedPin
from quorate.storage.scans import ScanSlice

_COOLDOWN_MS_MAX: Final = 400
"""A member accepts a new pause while at most this much cooldown is left, so that simultaneous exports can all begin."""

SnapshotRequest = SnapshotStep | SnapshotRead


class _SnapshotState:
    """This member's state for one snapshot."""

    def __init__(self, number: int, bucket: bytes, heard: dict[int, int], used_ms: float) -> None:
        self.number = number
        self.bucket = bucket
        self.frames_at_pause = heard
        """Member → how many network frames this node had received from it when the pause began."""
        self.last_used_ms = used_ms
        self.paused = True
        self.had_room = False
        """True if the disk has had free space at any time since the pause began."""
        self.pin: Pin | None = None


class SnapshotPins:
    """Holds this member's pinned stores, and answers the steps and reads of snapshots."""

    def __init__(self, node: NodeContext, pause: BackupPause) -> None:
        self._node = node
        self._ports = node.ports
        self._backup_pause = pause
        self._states_by_snapshot: dict[int, _SnapshotState] = {}
        self._cooldown_ms = 0.0
        self._cooldown_updated_ms = self._ports.clock.monotonic_ms()
        serve_questions(node.peers, SnapshotStep, self._answer_request)
        serve_questions(node.peers, SnapshotRead, self._answer_request)

    def admits(self, stored: bytes) -> bool:
        """True if this member has room for another snapshot of the bucket `stored`, and little cooldown is left."""
        self._update_cooldown()
        alike = sum([state.bucket == stored for state in self._states_by_snapshot.values()])
        has_room = len(self._states_by_snapshot) < SNAPSHOTS_MAX and alike < SNAPSHOTS_PER_BUCKET_MAX
        return has_room and self._cooldown_ms <= _COOLDOWN_MS_MAX

    async def ask(self, questions: Mapping[int, Callable[[int], SnapshotRequest]], timeout_ms: float) -> Answers:
        """Send each member, which may be this one, its `question(id)`, and collect the answers."""
        peers, own = self._node.peers, self._ports.number
        others = [member for member in questions if member != own]

        def ask_others(resume: Callable[[Answers], None]) -> None:
            gather = GatherOperation(peers, timeout_ms + peers.patience_ms(others), resume)
            gather.send({member: questions[member](gather.id) for member in others})

        async def ask_self() -> Answers:
            return {own: await self._answer_request(questions[own](0))} if own in questions else {}

        waits: list[Wait[Answers]] = [Wait(ask_others), Wait(partial(run, ask_self()))]
        theirs, mine = await together(waits)
        return theirs | mine

    async def _answer_request(self, message: SnapshotRequest) -> PeerMessage:
        state = self._states_by_snapshot.get(message.snapshot)
        if state is not None:
            state.last_used_ms = self._ports.clock.monotonic_ms()
        if isinstance(message, SnapshotRead):
            return _read_pinned_rows(None if state is None else state.pin, message, ScanSlice(self._ports.engine))
        if state is not None:
            if message.stage == PIN and not await self._node.storage.tails.applied(state.bucket):
                return SnapshotReply(message.id, Status.NOT_READY)
            return self._run_stage(state, message)
        if message.stage != DRAIN:
            return SnapshotReply(message.id, Status.ABSENT)
        if not self.admits(message.bucket):
            return SnapshotReply(message.id, Status.OVERLOADED)
        self._begin_snapshot(message.snapshot, message.bucket)
        return SnapshotReply(message.id, Status.OK, await self._backup_pause.drain_for(message.snapshot))

    def _update_cooldown(self) -> None:
        """Update the cooldown that is left after the pauses. Call this before a pause begins or ends."""
        now_ms = self._ports.clock.monotonic_ms()
        rate = SNAPSHOT_REST_FACTOR if any(state.paused for state in self._states_by_snapshot.values()) else -1
        self._cooldown_ms = max(0.0, self._cooldown_ms + rate * (now_ms - self._cooldown_updated_ms))
        self._cooldown_updated_ms = now_ms

    def _begin_snapshot(self, number: int, stored: bytes) -> None:
        ports = self._ports
        state = self._states_by_snapshot[number] = _SnapshotState(
            number, stored, self._frames_received(), ports.clock.monotonic_ms()
        )
        state.had_room = not self._node.read_only_mode.lacks_space

        def look() -> None:
            self._resume_transactions(state)
            is_full = self._node.read_only_mode.lacks_space
            state.had_room |= not is_full
            is_used = state.pin is not None and ports.clock.monotonic_ms() - state.last_used_ms < SNAPSHOT_LEASE_MS
            # Keep the pin while it is in use, unless the disk has filled up: a pin keeps old files from being deleted.
            if is_used and not (is_full and state.had_room):
                ports.scheduler.call_later(SNAPSHOT_PAUSE_MS_MAX, look)
            elif self._states_by_snapshot.get(number) is state:
                self._close_snapshot(number)

        ports.scheduler.call_later(SNAPSHOT_PAUSE_MS_MAX, look)

    def _run_stage(self, state: _SnapshotState, message: SnapshotStep) -> SnapshotReply:
        if message.stage == CLOSE:
            self._close_snapshot(message.snapshot)
        elif message.stage == RESUME:
            has_held = self._was_pause_unbroken(state, message.members)
            self._resume_transactions(state)
            return SnapshotReply(message.id, Status.OK, has_held)
        elif message.stage == FREEZE and state.paused:
            self._backup_pause.freeze_for(state.number)
        elif message.stage == PIN and state.paused and state.pin is None:
            return self._pin_store(state, message)
        return SnapshotReply(message.id, Status.OK)

    def _pin_store(self, state: _SnapshotState, message: SnapshotStep) -> SnapshotReply:
        node = self._node
        view, storage = node.view, node.storage
        storage.commits.flush()
        if not view.serves or node.read_only_mode.broken or storage.records.damage.lost_ranges:
            return SnapshotReply(message.id, Status.NOT_READY)
        try:
            state.pin = LoggedPin(self._ports.engine.pin(), storage.pages.logs, storage.pages.cache.encoded)
        except Overloaded:
            return SnapshotReply(message.id, Status.OVERLOADED)
        except StorageError:
            return SnapshotReply(message.id, Status.FENCED)
        partitions = range(view.ring.partitions)
        abstains = [one for one in partitions if self._node.abstention.covers(storage_key(one, message.bucket, b""))]
        elsewhere = sorted({*abstains, *node.bootstrap.partitions})
        if storage.emptied.version or storage.withheld.given_up:
            elsewhere = list(partitions)
        return SnapshotReply(message.id, Status.OK, True, view.version, abstains, elsewhere)

    def _frames_received(self) -> dict[int, int]:
        return {member: self._ports.transport.exchanged(member)[1] for member in self._node.view.other_numbers}

    def _was_pause_unbroken(self, state: _SnapshotState, paused: list[int]) -> bool:
        """True if no transaction can have run during the pause.

        That requires that the pause is still in force, and that no member outside `paused` has sent anything since the
        pause began.
        """
        if not state.paused:
            return False
        return all(
            member in paused or frames == state.frames_at_pause.get(member)
            for member, frames in self._frames_received().items()
        )

    def _resume_transactions(self, state: _SnapshotState) -> None:
        if state.paused:
            self._update_cooldown()
            state.paused = False
            self._backup_pause.end_for(state.number)

    def _close_snapshot(self, number: int) -> None:
        self._resume_transactions(self._states_by_snapshot[number])
        state = self._states_by_snapshot.pop(number)
        if state.pin is not None:
            state.pin.close()
            state.pin = None


def _read_pinned_rows(pin: Pin | None, message: SnapshotRead, time: ScanSlice) -> SnapshotRows:
    if pin is None:
        return SnapshotRows(message.id, Status.ABSENT)
    rows: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    try:
        for start, end in message.spans:
            for row in pin.scan(start, end):
                rows.append(row)
                size_bytes += len(row[0]) + len(row[1])
                if len(rows) == SNAPSHOT_ROWS_MAX or size_bytes >= SNAPSHOT_BYTES_MAX or time.ends_before_row():
                    return SnapshotRows(message.id, Status.OK, rows, True)
    except StorageError:
        return SnapshotRows(message.id, Status.DAMAGED)
    return SnapshotRows(message.id, Status.OK, rows)
