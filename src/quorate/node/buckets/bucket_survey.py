"""Asks the members whether a bucket is empty. If so, `conflicts` can change without converting any records."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from quorate.base.errors import StorageError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.gossip.answers import answers, numbered
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.net.messages import Status
from quorate.net.waits import pause, together
from quorate.node.context import NodeContext
from quorate.node.listing.messages import SCAN_PARTITIONS_MAX, Scan, ScannedPartition, ScanPosition
from quorate.node.listing.scanner import Scanner
from quorate.node.reports.inspection import status_reports

TIMEOUT_MS: Final = 1_000


class Survey(NamedTuple):
    absent: list[int]
    """Members that did not answer."""
    empty: bool | None
    """True if neither this node nor any member that answered holds a live value of the bucket. None if that is unknown
    for now: hints are being delivered, a replica is bootstrapping, or the ring has just changed."""


async def survey(node: NodeContext, scanner: Scanner, bucket: bytes) -> Survey:
    """Ask all reachable members whether `bucket` is empty. `DEFAULTS` asks about all buckets."""
    view, peers, storage = node.view, node.peers, node.storage
    reports = await status_reports(peers, list(filter(peers.usable, view.other_numbers)), TIMEOUT_MS)
    absent = [member for member in view.other_numbers if member not in reports]
    table = view.bucket_epochs
    changed = table.changed if bucket == DEFAULTS else table.entry(bucket).changed
    if table.keeps_several(bucket) or (view.bucket(bucket).serialised and changed > view.drained_version):
        # Count the bucket as not empty: records may exist from a running bulk load, or from contents that were replaced
        # or recently deleted.
        return Survey(absent, False)
    # Check hints before records. A hint that is delivered between the two checks is then seen at least once.
    awaiting = peers.names(list(storage.hints.by_replica))
    awaiting += [name for report in reports.values() for name in report["hints"]["homes"]]
    if not set(awaiting) <= set(peers.names(absent)):
        return Survey(absent, None)
    listed, partitions = ALL_BUCKETS if bucket == DEFAULTS else table.live(bucket), view.ring.partitions
    scans = []
    for first in range(0, partitions, SCAN_PARTITIONS_MAX):
        positions = [ScanPosition(one, b"") for one in range(first, min(first + SCAN_PARTITIONS_MAX, partitions))]
        scans.append(Scan(0, TIMEOUT_MS, view.version, listed, b"", positions, 1))
    if not await storage.tails.applied(listed):
        return Survey(absent, None)
    try:
        for scan in scans:
            if not _lists_nothing(scan, scanner.scan(scan)):
                return Survey(absent, False)
            await pause(node.ports, 0)
    except StorageError:
        return Survey(absent, None)
    found = await together(answers(peers, list(reports), partial(numbered, scan), TIMEOUT_MS) for scan in scans)
    answered = [
        _lists_nothing(scan, reply.partitions)
        for scan, replies in zip(scans, found, strict=True)
        for reply in replies.values()
        if reply.status == Status.OK
    ]
    if all(answered) and len(answered) < len(scans) * len(reports):
        return Survey(absent, None)
    return Survey(absent, all(answered))


def _lists_nothing(scan: Scan, found: list[ScannedPartition]) -> bool:
    return len(found) == len(scan.positions) and all(one.complete and not one.keys for one in found)
