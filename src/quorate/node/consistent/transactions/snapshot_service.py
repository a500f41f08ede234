"""Opens the snapshots (`interface.snapshots`) that this node's clients ask for.

Each member *pins* its store, which freezes a view of it. No step of a transaction may begin between the first pin and
the last. So all members pause transactions before the first one pins, and resume only after the last one has. The
snapshot fails if a member that has not paused sends anything to the others during the pause.

A Chandy-Lamport snapshot would avoid the pause, but the transport may lose or reorder its marker messages.
"""

from functools import partial
from math import ceil
from typing import Final

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_epoch_of, storage_key
from quorate.base.limits import BACKUP_DRAIN_MS_MAX
from quorate.dynamo.gossip.answers import Answers
from quorate.interface.snapshots import (
    CLOSE,
    DRAIN,
    FREEZE,
    PIN,
    RENEW,
    RESUME,
    SNAPSHOT_LEASE_MS,
    SNAPSHOT_REST_FACTOR,
    SNAPSHOTS_MAX,
)
from quorate.net.messages import Status
from quorate.net.waits import run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.messages import SnapshotStep
from quorate.node.consistent.transactions.snapshot_pins import SnapshotPins
from quorate.node.consistent.transactions.snapshot_reader import SnapshotReader
from quorate.node.consistent.transactions.trace_survey import ask_for_traces
from quorate.values.consensus.records import is_majority

_STAGE_TIMEOUT_MS: Final = BACKUP_DRAIN_MS_MAX + 500
_RENEW_INTERVAL_MS: Final = SNAPSHOT_LEASE_MS / 6
_TOO_MANY_SNAPSHOTS: Final = "too many snapshots are being taken or read; try again later"
_NOT_PAUSED: Final = "transactions could not be paused on all running members"
_NO_RING: Final = Failure("unavailable", "this node does not know the cluster's buckets yet")


class SnapshotService:
    """Opens, renews and closes snapshots. Implements `interface.snapshots.Snapshots`."""

    def __init__(self, node: NodeContext, pause: BackupPause) -> None:
        self._node = node
        self._ports = node.ports
        self._view = node.view
        self._pins = SnapshotPins(node, pause)
        self._open_readers: dict[int, SnapshotReader] = {}
        self._last_used_ms: dict[int, float] = {}
        self._next_snapshot_due_ms = float("-inf")

    async def open(self, bucket: bytes) -> int | Failure:
        """Take a snapshot of `bucket` and return its id, or 0 if the bucket is always writable."""
        view, clock = self._view, self._ports.clock
        if not view.serves:
            return _NO_RING
        if refusal := self._node.gate.export_refusal(bucket):
            return refusal
        if not view.bucket(bucket).uses_consensus:
            return 0
        began_ms = clock.monotonic_ms()
        if began_ms < self._next_snapshot_due_ms or len(self._open_readers) >= SNAPSHOTS_MAX:
            return Failure(
                "overloaded", _TOO_MANY_SNAPSHOTS, [], ceil(min(max(self._next_snapshot_due_ms - began_ms, 1), 100))
            )
        if not self._pins.admits(view.bucket_epochs.live(bucket)):
            return Failure("overloaded", _TOO_MANY_SNAPSHOTS, [], 100)
        self._next_snapshot_due_ms = began_ms + 4 * _STAGE_TIMEOUT_MS
        number = 1 + self._ports.rng.below((1 << 63) - 1)
        members = [self._ports.number, *filter(self._node.peers.usable, view.other_numbers)]
        reader = await self._take_snapshot(number, bucket, members)
        now_ms = clock.monotonic_ms()
        self._next_snapshot_due_ms = now_ms + SNAPSHOT_REST_FACTOR * (now_ms - began_ms)
        if isinstance(reader, Failure):
            self._send_stage(members, number, CLOSE)
            return reader
        self._open_readers[number], self._last_used_ms[number] = reader, now_ms
        self._ports.scheduler.call_later(_RENEW_INTERVAL_MS, partial(self._renew_snapshot, number))
        return number

    def find(self, bucket: bytes, number: int) -> SnapshotReader | None:
        """Return the reader of an open snapshot and extend its lease. None if there is no such snapshot."""
        reader = self._open_readers.get(number)
        if reader is None or reader.bucket != bucket:
            return None
        self._last_used_ms[number] = self._ports.clock.monotonic_ms()
        return reader

    def close(self, bucket: bytes, number: int) -> None:
        if self.find(bucket, number) is not None:
            del self._last_used_ms[number]
            self._send_stage(self._open_readers.pop(number).members, number, CLOSE)

    async def may_have_traces(self, bucket: bytes) -> bool:
        """True if `bucket` may have had multi-key transactions, or if too few replicas answer to rule that out."""
        node, view = self._node, self._view
        if not view.serves:
            return True
        others = list(filter(node.peers.usable, view.other_numbers))
        replies = await ask_for_traces(node.peers, others)
        stored, consensus_records = view.bucket_epochs.live(bucket), node.storage.consensus_records
        notes = [consensus_records.traced.traces(), *[reply.traces for reply in replies.values()]]
        if any(stored in one.buckets or bucket_epoch_of(stored) < one.all_before for one in notes):
            return True
        whole = [member for member, reply in replies.items() if not reply.unfilled]
        if not (node.bootstrap.partitions or node.abstention.covers(storage_key(0, stored, b""))):
            whole.append(self._ports.number)
        return not all(is_majority(one.sides or (one.write_replicas,), whole) for one in view.bucket(bucket).placements)

    async def _take_snapshot(self, number: int, bucket: bytes, members: list[int]) -> SnapshotReader | Failure:
        view, failure = self._view, self._node.peers.failure
        version, stored = view.version, view.bucket_epochs.live(bucket)
        drained = await self._run_stage(members, number, DRAIN, stored)
        if any(reply.status == Status.OVERLOADED for reply in drained.values()):
            return Failure("overloaded", _TOO_MANY_SNAPSHOTS, [], 1_000)
        paused = sorted(drained)
        if not all(reply.done for reply in drained.values()):
            frozen = await self._run_stage(paused, number, FREEZE)
            if missing := [member for member in paused if member not in frozen]:
                return failure("unavailable", _NOT_PAUSED, missing)
        # Expiry is judged by this time, so read it before pinning. With a later time, a key could seem expired although
        # its TTL was extended after the pin.
        now_ms = self._ports.clock.wall_ms()
        pinned = await self._run_stage(paused, number, PIN, stored)
        resumed = await self._run_stage(members, number, RESUME, paused=paused)
        if not all(member in resumed and resumed[member].done for member in paused):
            return failure("unavailable", _NOT_PAUSED, [one for one in view.other_numbers if one not in resumed])
        if any(reply.status == Status.OVERLOADED for reply in pinned.values()):
            return Failure("overloaded", _TOO_MANY_SNAPSHOTS, [], 1_000)
        pinned = {member: reply for member, reply in pinned.items() if reply.done}
        if any(one != version for one in [view.version, *[reply.ring_version for reply in pinned.values()]]):
            return Failure("unavailable", "the ring has changed during the snapshot; try again")
        reader = SnapshotReader(self._node, self._pins, number, bucket, pinned, now_ms)
        return reader.coverage_failure() or reader

    async def _run_stage(
        self, members: list[int], number: int, stage: int, stored: bytes = b"", paused: list[int] | None = None
    ) -> Answers:
        step = partial(SnapshotStep, snapshot=number, stage=stage, bucket=stored, members=paused or [])
        return await self._pins.ask(dict.fromkeys(members, step), _STAGE_TIMEOUT_MS)

    def _send_stage(self, members: list[int], number: int, stage: int) -> None:
        run(self._run_stage(members, number, stage))

    def _renew_snapshot(self, number: int) -> None:
        reader = self._open_readers.get(number)
        if reader is None:
            return
        if self._ports.clock.monotonic_ms() - self._last_used_ms[number] >= SNAPSHOT_LEASE_MS:
            self.close(reader.bucket, number)
        else:
            self._send_stage(reader.members, number, RENEW)
            self._ports.scheduler.call_later(_RENEW_INTERVAL_MS, partial(self._renew_snapshot, number))
