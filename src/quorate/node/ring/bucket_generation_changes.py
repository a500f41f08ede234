"""Deleting, staging and swapping buckets: each is one decision of the members (`core.bucket_generations`).

The reply comes when all members in reach use the new ring. A member that is away adopts it when it reconnects, before
any other member accepts a request from it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from quorate.core.bucket_generations import BUCKET_GENERATIONS_LEVEL, BucketGenerations
from quorate.core.buckets import is_read_only
from quorate.core.errors import CallerError
from quorate.core.keyspace import ALL_BUCKETS, check_bucket_name
from quorate.core.ring.metadata import ClusterMetadata
from quorate.core.store import Admin, BucketGenerationStep, Failure
from quorate.node.peers.peers import Peers
from quorate.node.peers.steps import run
from quorate.node.ports import Ports
from quorate.node.ring.bucket_changes import known_everywhere
from quorate.node.ring.decisions import RingDecisions
from quorate.node.ring.keeper import RingKeeper
from quorate.node.ring.obstacles import no_majority
from quorate.node.view import ClusterView

CHANGED: Final = "the bucket has been deleted or replaced in the meantime"

Reply = Callable[[Admin | Failure], None]
Change = Callable[[ClusterMetadata, int], BucketGenerations]
"""change(present metadata, next ring version) raises `CallerError`"""


class BucketGenerationChanges:
    """The bucket generations of this cluster, changed from this node."""

    def __init__(
        self, ports: Ports, view: ClusterView, peers: Peers, rings: RingKeeper, decisions: RingDecisions
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._decisions = decisions

    def delete(self, buckets: Sequence[bytes], reply: Reply, if_live: int | None = None) -> None:
        """See `core.store.ClusterAdmin.delete_buckets`."""

        def deleted(present: ClusterMetadata, version: int) -> BucketGenerations:
            table = present.bucket_generations
            if if_live is not None and any(table.entry(name).live != if_live for name in buckets):
                raise CallerError(CHANGED)
            read_only = [name for name, settings in present.buckets.buckets.items() if settings.read_only]
            if named := [name for name in read_only if name in buckets]:
                raise CallerError(is_read_only(named[0]))
            return table.deleted(buckets, version, spared=read_only)

        run(self._decided(buckets, deleted), reply)

    def take(self, bucket: bytes, step: BucketGenerationStep, staged: int, reply: Reply) -> None:
        """See `core.store.ClusterAdmin.change_bucket_generation`."""

        def changed(present: ClusterMetadata, version: int) -> BucketGenerations:
            table = present.bucket_generations
            match step:
                case "stage":
                    return table.with_staged(bucket, version)
                case "swap":
                    return table.swapped_in(bucket, staged, version)
                case "cancel":
                    return table.without_staged(bucket, staged, version)
                case "rollback" if staged and table.entry(bucket).changed != staged:
                    raise CallerError(CHANGED)
                case "rollback":
                    return table.rolled_back(bucket, version)
                case "prune":
                    return table.without_previous(bucket, version)

        run(self._decided([bucket], changed), reply)

    async def _decided(self, buckets: Sequence[bytes], change: Change) -> Admin | Failure:
        view = self._view
        decided = view.bucket_generations

        def following(present: ClusterMetadata) -> ClusterMetadata:
            nonlocal decided
            if present.level < BUCKET_GENERATIONS_LEVEL:
                raise CallerError(
                    f"deleting or replacing a bucket needs feature level {BUCKET_GENERATIONS_LEVEL}. "
                    "Upgrade all nodes, then run `quorate level raise`"
                )
            version = present.ring.version + 1
            decided = change(present, version)
            return replace(present, ring=replace(present.ring, version=version), used_bucket_generations=decided)

        if not view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        try:
            for name in buckets:
                if name != ALL_BUCKETS:
                    check_bucket_name(name)
            following(view.metadata)
        except CallerError as error:
            return Failure("caller", str(error))
        failure = await no_majority(self._ports, self._peers, self._rings) or await self._decisions.decided(following)
        if failure is not None:
            return failure
        await known_everywhere(self._ports, view, self._peers, view.version)
        return Admin(_document(decided, buckets[0] if buckets else ALL_BUCKETS))


def _document(table: BucketGenerations, bucket: bytes) -> dict[str, Any]:
    entry = table.entry(bucket)
    return {"live": entry.live, "previous": entry.previous, "staged": entry.staged}
