"""Deletes the keys of a listing in one log entry, unless their group has appended any other entry since the listing
began.

That makes the listing and the deletes one transaction. Any other write aborts it, even a write of a new key. A flush of
a small, idle database uses this instead of a ring change, which costs several times as much (`data.flush`).
"""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, DEFAULT_BUCKET
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.net.waits import run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.commit_checks import log_position_hash
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.one_round import OneRoundCommits
from quorate.values.intent_types import KeyName
from quorate.values.request_parts import with_step
from quorate.values.requests import PutRequest
from quorate.values.step_types import CommitAll
from quorate.values.transactions.protocol import CommitRequest, CommitResult, Group
from quorate.values.write_encoding import flatten


class GuardedDeletes:
    """Deletes listed keys atomically. `values.transactions.protocol.Transactions` describes the methods."""

    def __init__(self, node: NodeContext, groups: Groups, one_round: OneRoundCommits, pause: BackupPause) -> None:
        self._node = node
        self._groups = groups
        self._one_round = one_round
        self._backup_pause = pause

    def log_position(
        self, reply: Callable[[int], None], only: Sequence[bytes] = (), spared: Sequence[bytes] = ()
    ) -> None:
        view, tails = self._node.view, self._node.storage.tails
        tail = tails.tails.get(self._only_group(only, spared))
        if tail is None or view.ring.transition is not None:
            reply(0)
            return
        position = log_position_hash(tail)
        # Wait until the log is applied, because a listing might miss an entry that is not decided yet.
        tails.when_applied(ALL_BUCKETS, lambda is_applied: reply(position if is_applied else 0))

    def _only_group(self, only: Sequence[bytes], spared: Sequence[bytes]) -> Group:
        """The replica group that stores the `conflicts=none` keys of the buckets `only`, or else of all that are not
        `spared`. Returns () if no single group does."""
        view = self._node.view
        names = only or [DEFAULTS, DEFAULT_BUCKET, *sorted(view.named().keys() - set(spared))]
        buckets = [view.bucket(name) for name in names]
        if any(bucket.converting for bucket in buckets):
            return ()
        schemes = {bucket.scheme for bucket in buckets if bucket.uses_consensus}
        groups = {self._groups.voters_of(placement) for placement in view.distinct_placements(schemes)}
        return groups.pop() if len(groups) == 1 else ()

    def delete_at(
        self, position: int, keys: Sequence[KeyName], reply: Callable[[CommitResult | Failure], None]
    ) -> None:
        live = self._node.view.bucket_epochs.live
        puts = [PutRequest(live(bucket), key, delete=True) for bucket, key in keys]
        others = msgspec.msgpack.encode([flatten(one) for one in puts[1:]])
        put = with_step(puts[0], CommitAll(others, log_position=position))
        if not self._one_round.group_of([(one.bucket, one.key) for one in puts]):
            reply(CommitResult(False))
            return
        run(self._backup_pause.outside(partial(self._one_round.commit, CommitRequest(puts, {}), put)), reply)
