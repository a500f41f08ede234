"""Deletes expired values, so that only their tombstones wait for `grace`. Pages and index rows go as after any delete.

Every replica has a timer for each TTL (`replica.tombstones.expiry_queue`). `expired_kept_ms` after an expiry, no EXPIRE
can still be in flight, and one replica deletes the key. The others check again later, in case that one fails.

With `conflicts=none`, a read deletes an expired key. In an always-writable bucket, a replica may have missed an EXPIRE:

    A and B: "v", expired at 12:00        C: "v", extended to 13:00

If A emptied its copy, C's would win the merge. If A deleted the key, the acknowledged EXPIRE would be lost. So A first
compares digests with all replicas that it can reach. If C is out of reach, A deletes only values that were written
after C was lost. C can have those only from a fallback that reaches both, so A also asks C through the fallbacks. The
delete spares concurrent writes (`node.common.conditional_delete`).
"""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.admission.limit import BACKGROUND, Limit
from quorate.base.errors import Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.limits import HOLDS_ENTRIES_MAX, SWEEP_CHUNK_RECORDS
from quorate.dynamo.quorum.messages import ReadReply
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.hint import hint_key
from quorate.dynamo.versions.record import decode_record
from quorate.net.messages import ABSENT_DIGEST, Status
from quorate.net.waits import Wait, run, together
from quorate.node.common.component import Component
from quorate.node.common.conditional_delete import delete_if_unchanged
from quorate.node.common.context import NodeContext
from quorate.node.common.expired_fields import drop_expired_fields, hides_expired_fields
from quorate.node.common.peers.messages import IndirectReply
from quorate.node.common.requests.rules import rules_of
from quorate.node.consistent.groups.service import Groups
from quorate.replica.sizes.meter import earliest_expiry_ms
from quorate.replica.streamer import Copy, RangeStreamer
from quorate.values.expiry.expired_records import cause_of, created_ms, expires_at_ms
from quorate.values.expiry.late_extensions import may_be_extended_elsewhere
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS

_TIMERS_PER_STEP: Final = 3 * SWEEP_CHUNK_RECORDS
_DELETES_IN_FLIGHT_MIN: Final = 16
_DELETES_IN_FLIGHT_MAX: Final = 128
_RETRY_STEPS_MIN: Final = 3
_RETRY_STEPS_MAX: Final = 720


class _Expired(NamedTuple):
    """A record that this node is about to delete. The value is left out, as it may be large."""

    key: bytes
    digest: int
    created_ms: int
    expiry_ms: int


def _allows_delete(reply: IndirectReply | None, digest: int) -> bool:
    """True if the intermediary does not reach the replica either, or the replica has this `digest` or no record."""
    if reply is None:
        return False
    found = reply.answer
    if found is None:
        return True
    return isinstance(found, ReadReply) and found.status == Status.OK and found.digest in (digest, ABSENT_DIGEST)


class ExpiredValues(Component):
    """Runs the task that deletes expired keys and hash fields. It is idle while no key has a TTL."""

    def __init__(self, node: NodeContext, groups: Groups) -> None:
        super().__init__(node)
        self._groups = groups
        self._queue = node.storage.due_keys.expiries
        self._streamer = RangeStreamer(node.parts)
        self._task = node.ports.tasks.add("expired-values", self._run_due_timers, self._queue.step_ms)
        self._queue.on_earlier_timer.append(partial(self._task.wake, self._queue.step_ms))

    async def _run_due_timers(self) -> float | None:
        if self._read_only_mode.reason or not self._view.serves or not self._peers.clocks.is_agreed:
            return self._queue.step_ms
        horizon_ms = self._horizon_ms()
        rows: list[bytes] = []
        expired: list[_Expired] = []
        timers: dict[bytes, int] = {}
        while len(rows) < _TIMERS_PER_STEP and (taken := self._queue.take(horizon_ms)):
            rows += taken
            keys = [key for key in dict.fromkeys(map(self._queue.timers.key_of, taken)) if key not in timers]
            try:
                async for chunk in self._streamer.read_keys(keys):
                    for copy in chunk.copies:
                        timers[copy.key] = self._examine(copy, horizon_ms, expired)
            except StorageError as error:
                self._task.record_error(error)
                timers.update(dict.fromkeys(keys, self._retry_time_ms(0, horizon_ms)))
            await self._streamer.throttle(1)
        if not rows and self._queue.is_empty():
            return None
        # `NodePeers` dates a suspicion from when it is first asked. All values from before that time have to wait.
        self._peers.apart_since_ms(tuple(self._view.other_numbers), EXPIRED_KEPT_MS)
        for first in range(0, len(expired), HOLDS_ENTRIES_MAX):
            await self._delete_all(expired[first : first + HOLDS_ENTRIES_MAX], timers.pop)
        for key, time_ms in timers.items():
            if time_ms:
                self._queue.set_timer(key, time_ms, horizon_ms)
        if rows:
            self._queue.remove(rows)
        return 0 if len(rows) >= _TIMERS_PER_STEP else self._queue.step_ms

    def _horizon_ms(self) -> int:
        """Values that have expired by this time may be deleted."""
        return self._ports.clock.wall_ms() - self._ports.options.expired_kept_ms

    def _examine(self, copy: Copy, horizon_ms: int, expired: list[_Expired]) -> int:
        """Add the record to `expired` if this node should delete it. Returns the time of its next timer, or 0."""
        key = copy.key
        if self._view.discards(key):
            return 0
        bucket = self._view.bucket_of(key)
        try:
            record = decode_record(copy.body) if earliest_expiry_ms(copy.body) else None
        except msgspec.DecodeError:
            return 0  # The sweep reports it.
        expiry_ms = 0 if record is None else expires_at_ms(record, horizon_ms, bucket.uses_consensus)
        if record is None or not expiry_ms or not self._queue.is_worth_deleting(key, copy.body):
            self._update_hints(copy, bucket)
            return 0
        if expiry_ms > horizon_ms:
            return expiry_ms
        if self._view.is_retired(key):  # It is kept for a rollback, and no delete can reach it before then.
            return self._retry_time_ms(0, horizon_ms)
        if not bucket.converting and self._deleting_replica(bucket, bucket.placement_of(key)) == self._ports.number:
            expired.append(_Expired(key, copy.digest, created_ms(record), expiry_ms))
        return self._retry_time_ms(expiry_ms, horizon_ms)

    def _retry_time_ms(self, expiry_ms: int, horizon_ms: int) -> int:
        """Back off, so that keys that wait for a failed node cost little."""
        step_ms = self._queue.step_ms
        return horizon_ms + min(_RETRY_STEPS_MIN * step_ms + (horizon_ms - expiry_ms) // 4, _RETRY_STEPS_MAX * step_ms)

    def _update_hints(self, copy: Copy, bucket: BucketView) -> None:
        """Merge the record into this node's hints of its key, which may hold the value that a peer has deleted."""
        hints = self._storage.hints
        for replica in [] if bucket.uses_consensus else list(hints.backlog_by_replica):
            if self._storage.commits.get_hint(hint_key(replica, copy.key)) is not None:
                with suppress(Overloaded):
                    hints.keep(replica, copy.key, copy.body, bucket.flags, 0)

    def _deleting_replica(self, bucket: BucketView, placement: Placement) -> int:
        """The member that deletes the partition's expired keys. It may be 0 if that member is in another region."""
        if bucket.uses_consensus:
            return next(iter(self._groups.route(self._groups.voters_of(placement))), 0)
        is_in_this_region = self._peers.first_usable(placement.all_replicas) in placement.write_replicas
        return self._peers.first_usable(placement.read_replicas) if is_in_this_region else 0

    async def _delete_all(self, expired: list[_Expired], on_deleted: Callable[[bytes], object]) -> None:
        holders = await self._holders_of(expired)
        while expired:
            count = _DELETES_IN_FLIGHT_MIN if self._node.load.queue.is_full() else _DELETES_IN_FLIGHT_MAX
            batch = expired[:count]
            expired = expired[count:]
            outcomes = await together([Wait[bool](partial(run, self._delete(one, holders[one.key]))) for one in batch])
            for one, is_deleted in zip(batch, outcomes, strict=True):
                self._ports.count("expired_values_deleted" if is_deleted else "expired_values_postponed")
                if is_deleted:
                    on_deleted(one.key)
            await self._streamer.throttle(1)

    async def _holders_of(self, expired: list[_Expired]) -> dict[bytes, set[int]]:
        """For each always-writable key, the replicas that hold the same record. It takes one message for each peer."""
        holders = {one.key: {self._ports.number} for one in expired}
        asked: dict[int, list[tuple[bytes, int]]] = {}
        for one in expired:
            bucket = self._view.bucket_of(one.key)
            for member in () if bucket.uses_consensus else bucket.placement_of(one.key).all_replicas:
                if member != self._ports.number and self._peers.usable(member):
                    asked.setdefault(member, []).append((one.key, one.digest))
        version = self._view.version
        timeout_ms = self._ports.options.request_timeout_ms
        questions = [self._streamer.ask_holders([member], asked[member], version, timeout_ms) for member in asked]
        for replies in await together(questions):
            for member, reply in replies.items():
                for place in set(reply.places).intersection(range(len(asked[member]))):
                    holders[asked[member][place][0]].add(member)
        return holders

    def _delete(self, one: _Expired, holders: set[int]) -> Coroutine[Any, Any, bool]:
        if self._view.bucket_of(one.key).uses_consensus:
            return self._delete_by_reading(one.key)
        return self._delete_unless_extended(one, holders)

    async def _delete_by_reading(self, key: bytes) -> bool:
        _, bucket, name = split_storage_key(key)
        if not self._view.bucket_epochs.is_live(bucket):
            return False
        # A background get goes straight to the leader's queue, without a round of digests.
        get = partial(self._node.get, GetRequest(bucket_name(bucket), name), limit=Limit(self._ports.clock, BACKGROUND))
        found = await Wait[GetResult | Failure](get)
        if isinstance(found, Failure) or not self._view.bucket(bucket).uses_consensus:
            return False
        return await drop_expired_fields(self._node, key) if hides_expired_fields(found) else not found.found

    async def _delete_unless_extended(self, one: _Expired, holders: set[int]) -> bool:
        version = self._view.version
        bucket = self._view.bucket_of(one.key)
        placement = bucket.placement_of(one.key)
        others = [member for member in placement.all_replicas if member not in holders]
        if reachable := list(filter(self._peers.usable, others)):
            # A replica that has no record, perhaps because its disk is full, has no longer TTL either.
            timeout_ms = self._ports.options.request_timeout_ms
            replies = await self._streamer.fetch(reachable, one.key, version, timeout_ms, with_body=False)
            digests = [reply.digest for reply in replies.values() if reply.status == Status.OK]
            if self._streamer.stopped or digests.count(ABSENT_DIGEST) + digests.count(one.digest) < len(reachable):
                return False
        all_agree = len(reachable) == len(others)
        has_fallbacks = len(placement.all_replicas) < len(self._view.ring.members)
        if (has_fallbacks or not all_agree) and may_be_extended_elsewhere(
            one.created_ms, rules_of(self._node, bucket, placement), all_agree
        ):
            return False
        unreachable = [member for member in others if member not in reachable]
        if unreachable and await self._may_differ_behind_fallbacks(one, placement, unreachable):
            return False
        if one.expiry_ms > self._horizon_ms():  # The clock has been set back while the replicas answered.
            return False
        return await delete_if_unchanged(self._node, one.key, one.digest, cause_of)

    async def _may_differ_behind_fallbacks(self, one: _Expired, placement: Placement, unreachable: list[int]) -> bool:
        """False if the fallbacks that stand in for the `unreachable` replicas reach none that has another record."""
        fallbacks = list(islice(filter(self._peers.usable, placement.fallbacks), len(unreachable)))
        ask_digest = self._peers.indirect.ask_digest
        questions = [ask_digest(fallback, replica, one.key) for fallback in fallbacks for replica in unreachable]
        return not all(_allows_delete(reply, one.digest) for reply in await together(questions))
