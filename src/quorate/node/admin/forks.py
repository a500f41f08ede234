"""Merges a fork: two different rings that were decided for the same version.

A fork can arise if a member forgets a Paxos vote and no reachable member notices, for example after a restore from a
snapshot (`node.admin.peers.incarnations` has the exact conditions). It can also arise if two operators run `quorate
force`.

Each ring lists the digests of its predecessors. So a node notices a fork when it adopts a ring that does not list its
previous one, or when it receives a different ring of its own version. The node then proposes the other ring's bucket
settings as ordinary changes, unless its own ring contradicts them. Contradictions and changes of members are only
logged.

If the two rings have different voters, each group would keep deciding for itself, so the operator must resolve the
fork.
"""

import logging
from functools import partial
from typing import Final

from msgspec.structs import asdict, replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.interface.reports.buckets import ShownProperties
from quorate.metadata.contents import ClusterMetadata, decode_ring_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.net.waits import Wait, pause, run
from quorate.node.admin.buckets.bucket_changes import BucketChanges
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions

log = logging.getLogger(__name__)

FORKS_MAX: Final = 4
"""The most forked rings that may wait to be merged."""
MERGE_RETRY_MS: Final = 2_000.0
MERGE_ATTEMPTS_MAX: Final = 100
USERS_SHOWN_MAX: Final = 16


class RingForks(Component):
    """Queues the forked rings that this node learns of, and merges each into its own ring."""

    def __init__(self, node: NodeContext, decisions: RingDecisions, buckets: BucketChanges) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._bucket_changes = buckets
        self._queued_forks: list[RingValue] = []

    def queue_merge(self, other: RingValue) -> None:
        """Queue the forked ring `other` to be merged into this node's ring. Raises `PeerError` if it is invalid."""
        present = self._rings.chain.confirmed
        decode_ring_value(other)
        if other.voters != present.voters:
            log.error("Conflicting forced rings at version %d. Run `quorate force` again", other.version)
            return
        if len(self._queued_forks) >= FORKS_MAX or other in self._queued_forks:
            return
        self._queued_forks.append(other)
        if len(self._queued_forks) == 1:
            run(self._merge_queued())

    async def _merge_queued(self) -> None:
        while self._queued_forks:
            other = self._queued_forks[0]
            log.warning("two different rings were decided as version %d; their changes are merged", other.version)
            for _ in range(MERGE_ATTEMPTS_MAX):
                if self._view.serves and await self._merge_fork(other):
                    break
                await pause(self._ports, MERGE_RETRY_MS)
            del self._queued_forks[0]

    async def _merge_fork(self, other: RingValue) -> bool:
        """Apply the changes of the forked ring `other` to this node's ring. Returns False if the caller must retry."""
        rings, view = self._rings, self._view

        def newer(present: ClusterMetadata) -> ClusterMetadata:
            if present.ring.version > other.version:
                raise CallerError("the conflicting rings have already been merged")
            return present.next_version()

        if rings.chain.confirmed.position <= other.position:
            # Decide a newer version first. The nodes on both branches adopt it, which ends the fork.
            failure = await self._decisions.decided(newer)
            if failure is not None and rings.chain.confirmed.position <= other.position:
                return False
        theirs = decode_ring_value(other)
        for bucket, changes in settings_only_in_fork(view.metadata.buckets, theirs.buckets).items():
            reply = await Wait[ShownProperties | Failure](partial(self._bucket_changes.set, bucket, changes))
            if isinstance(reply, Failure) and reply.kind != "caller":
                return False
            if isinstance(reply, Failure):
                words = " ".join(f"{name}={text}" for name, text in changes.items())
                log.error(
                    "merging two rings could not keep %s of bucket '%s'; set it again: %s",
                    words,
                    bucket.decode(errors="replace"),
                    reply.message,
                )
        if not await self._keep_bucket_epochs(theirs):
            return False
        lost_users = [name for name, user in theirs.users.items() if view.metadata.users.get(name) != user]
        if lost_users:
            names = ", ".join(lost_users[:USERS_SHOWN_MAX])
            log.error(
                "two conflicting changes were made to each of these users, and one is lost: %s. Check them with "
                "`quorate user list`",
                names,
            )
        if theirs.indexes != view.metadata.indexes:
            log.error("two conflicting changes were made to indexes, and one may be lost. Check `quorate index list`")
        if theirs.ring.members != view.ring.members:
            log.error(
                "a conflicting membership change was decided as ring version %d, and is lost. Repeat it", other.version
            )
        return True

    async def _keep_bucket_epochs(self, theirs: ClusterMetadata) -> bool:
        """Merge the bucket deletions and replacements of the other ring, `theirs`. They must be kept, because nodes may
        already have acted on them."""

        def merged(present: ClusterMetadata) -> ClusterMetadata:
            table = present.bucket_epochs.merged(theirs.bucket_epochs, present.ring.version + 1)
            return replace(present.next_version(), used_bucket_epochs=table)

        present = self._view.metadata
        try:
            if merged(present).bucket_epochs is present.bucket_epochs:
                return True
        except CallerError as error:
            log.error("a conflicting ring deleted or replaced these buckets, but they are kept unchanged: %s", error)
            return True
        return await self._decisions.decided(merged) is None


def settings_only_in_fork(present: BucketTable, other: BucketTable) -> dict[bytes, dict[str, str]]:
    """Return the bucket settings that are set in `other` and unset in `present`, as {bucket: {property: text}}.

    A setting with different values in the two tables is logged and left out.
    """
    lost: dict[bytes, dict[str, str]] = {}
    for bucket, settings in {DEFAULTS: other.defaults, **other.buckets}.items():
        ours = asdict(present.settings(bucket))
        for name, value in asdict(settings).items():
            if value is None or value == ours[name]:
                continue
            if ours[name] is None:
                lost.setdefault(bucket, {})[name] = str(value).lower()
            else:
                setting_text = f"{name}={ours[name]} of bucket '{bucket.decode(errors='replace')}'"
                log.warning("keeping %s; the conflicting ring had %s=%s", setting_text, name, value)
    return lost
