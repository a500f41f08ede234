"""Checks that enough replicas answered an index query: together, they must hold every write that a get would see."""

from __future__ import annotations

from collections.abc import Iterable

from quorate.base.failure import Code, Failure
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.gossip.answers import Answers
from quorate.dynamo.ring.view import BucketView
from quorate.node.common.context import NodeContext
from quorate.node.queries.indexes.builds import IndexBuild
from quorate.node.queries.listing.scanner import Scanner


def complete(
    node: NodeContext, scanner: Scanner, build: IndexBuild, stored: bytes, asked: Iterable[int], is_local: bool = False
) -> list[int]:
    """Return the partitions in `asked` for which this replica has stored and indexed the whole bucket. `stored` is the
    bucket's name with its epoch.
    """
    bucket, bootstrap = node.view.bucket(stored), node.bootstrap
    placements, done = bucket.placements, build.partitions_done(node.view.ring.partitions)

    def may_lack(partition: int) -> bool:
        return bootstrap.may_lack_keys(partition, bucket.scheme) or (
            not is_local and scanner.abstains(partition, stored)
        )

    found = [partition for partition in asked if partition < done and placements[partition].stores]
    # `may_lack` gives the same answer for all partitions that are not bootstrapping, so check only one of them.
    filled = next((partition for partition in found if partition not in bootstrap.partitions), None)
    if filled is not None and may_lack(filled):
        return []
    lacking = set(filter(may_lack, bootstrap.partitions))
    for partition, name, _ in map(split_storage_key, node.storage.trees.damaged_keys()):
        if name == stored and placements[partition].other_read_replicas:
            lacking.add(partition)
    return [partition for partition in found if partition not in lacking] if lacking else found


def coverage_failure(
    node: NodeContext,
    name: bytes,
    wanted: range,
    answers: Answers,
    building: str,
    needs_all: bool = False,
    local: BucketView | None = None,
) -> Failure | None:
    """Return a failure if too few replicas answered for some partition, and otherwise None.

    `building` is the error message to use if a replica is still building the index. `local` has the replicas of a local
    read.
    """
    bucket = local or node.view.bucket(name)
    listed = {member: set(answer.partitions) for member, answer in answers.items()}
    found = None
    for partition in wanted:
        replicas = bucket.placements[partition].read_replicas
        missing = [member for member in replicas if partition not in listed.get(member, ())]
        if missing and (needs_all or len(replicas) - len(missing) < bucket.r):
            if any(member in answers and answers[member].building for member in missing):
                return Failure("unavailable", building)
            spare = 0 if needs_all else max(0, len(replicas) - bucket.r)
            found = node.peers.too_few_replicas_failure(
                f"too few replicas of partition {partition} answer", missing, answers, spare
            )
            if found.code is not Code.CATCHING_UP:
                return found
    return found
