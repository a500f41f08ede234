"""Finds the group whose leader can run a program, and builds the `RunPrograms` that takes a batch there."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from quorate.base import limits, steps
from quorate.base.keyspace import SCRIPT_ROUTING_KEY
from quorate.dynamo.ring.view import BucketView
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.batch_keys import BatchKeys
from quorate.node.consistent.transactions.one_round import OneRoundCommits
from quorate.node.consistent.transactions.steps import (
    in_live_epoch,
)
from quorate.values.intent_types import KeyName
from quorate.values.requests import RunPrograms
from quorate.values.transactions.protocol import (
    BeginBatch,
    Group,
    ProgramBatch,
    Publisher,
)

CACHED_BUCKETS_MAX: Final = 4_096
_encode: Final = msgspec.msgpack.Encoder().encode


class ProgramBatches:
    """Implements `values.transactions.protocol.LeaderBatches`, which describes the methods."""

    def __init__(
        self,
        node: NodeContext,
        groups: Groups,
        one_round: OneRoundCommits,
        backup_pause: BackupPause,
        label: Callable[[RunPrograms], tuple[RunPrograms, Callable[[], None]]],
    ) -> None:
        self._node = node
        self._groups = groups
        self._one_round = one_round
        self._backup_pause = backup_pause
        self._label = label
        self._batch_keys = BatchKeys(node, groups)
        self._ring_version = 0
        self._only_groups: dict[BucketView, Group] = {}

    def group_for(self, keys: Sequence[KeyName]) -> Group:
        """The replica group that can commit all these keys in one round, or () if there is none."""
        # During a backup's pause, report no group. Commands sent to a leader as programs would have to wait, even
        # single-key commands, which a backup need not stop.
        if len(keys) > limits.ONE_ROUND_KEYS_MAX or self._backup_pause.holds:
            return ()
        found: Group = ()
        checked = b""
        for name, _ in keys:
            if name != checked:
                group = self.only_group_of(name)
                if not group or (found and group != found):
                    return self._one_round.group_of([in_live_epoch(self._node, key) for key in keys])
                found = group
                checked = name
        return found

    def only_group_of(self, name: bytes) -> Group:
        view = self._node.view
        bucket = view.bucket(view.bucket_epochs.live(name) if view.has_bucket_epochs else name)
        if not bucket.uses_consensus or bucket.converting or bucket.read_only or view.is_loading(name):
            return ()
        if view.version != self._ring_version or len(self._only_groups) >= CACHED_BUCKETS_MAX:
            self._ring_version = view.version
            self._only_groups = {}
        group = self._only_groups.get(bucket)
        if group is None:
            groups = {self._groups.voters_of(placement) for placement in dict.fromkeys(bucket.placements)}
            group = self._only_groups[bucket] = groups.pop() if len(groups) == 1 else ()
        return group

    def reaches_majority(self, group: Group) -> bool:
        return 2 * sum([self._node.peers.usable(one) for one in group]) > len(group)

    def is_paused_for(self, keys: Sequence[KeyName]) -> bool:
        if not self._backup_pause.holds or not 1 < len(set(keys)) <= limits.ONE_ROUND_KEYS_MAX:
            return False
        return bool(self._one_round.group_of([in_live_epoch(self._node, key) for key in keys]))

    def after_pause(self, resume: Callable[[None], None]) -> None:
        steps.run(self._backup_pause.wait_for_end(), resume)

    def label_batch(
        self, group: Group, slot: int, batch: ProgramBatch, uses: Sequence[tuple[KeyName, bool]]
    ) -> tuple[RunPrograms, Callable[[], None]]:
        traffic = self._node.load.traffic
        for (bucket, key), writes in uses:
            if key == SCRIPT_ROUTING_KEY:
                continue
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(bucket, key, writes)
        used = next((key for key, writes in uses if writes), uses[0][0])
        batch_key = self._batch_keys.key_for_record(in_live_epoch(self._node, used)[0], group, slot)
        request, close = self._label(RunPrograms(*batch_key, _encode(batch)))
        return request, self._backup_pause.counted(close)

    def serve_programs(self, begin: BeginBatch, publisher: Publisher) -> None:
        self._groups.executor.begin_batch = begin
        self._groups.executor.publications.publisher = publisher
