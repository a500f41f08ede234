"""Commands on whole buckets of a small cluster: delete, load, count and restore."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.interface.backups.merged_records import merged_records
from quorate.interface.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.interface.store import Admin, RestoredRecord
from quorate.storage.envelope import unpack
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.writes import make_write


def admin_document(result: Any) -> dict[str, Any]:
    assert isinstance(result, Admin), result
    return result.document


def delete_buckets(cluster: MembershipCluster, *buckets: bytes, node: int = 1) -> None:
    admin_document(cluster.call(partial(cluster.nodes[node].admin.delete_buckets, buckets)))


def run_load_step(cluster: MembershipCluster, name: Any, staged: int = 0, bucket: bytes = b"b") -> Any:
    return cluster.call(partial(cluster.nodes[1].admin.epochs.take, bucket, name, staged))


def write(cluster: MembershipCluster, bucket: bytes, key: bytes, value: bytes, node: int = 1, **more: Any) -> Any:
    return cluster.call(partial(cluster.nodes[node].put, make_write(bucket, key, value, **more)))


def list_bucket_sizes(cluster: MembershipCluster, limit: int = 1_000, bucket: bytes = b"") -> list[tuple[bytes, int]]:
    found, cursor = [], ""
    while True:
        page = cluster.call(partial(cluster.nodes[1].admin.bucket_sizes, SizesRequest(bucket, cursor, limit)))
        assert isinstance(page, SizesPage) and len(page.buckets) <= limit, page
        found, cursor = found + [(one.name, one.keys) for one in page.buckets], page.cursor
        if not cursor:
            return sorted(found)


def count_stored_records(cluster: MembershipCluster) -> int:
    engines = [cluster.nodes[number].ports.engine for number in cluster.running()]
    return sum(len(list(engine.scan(Space.DATA, b"", b"\xff"))) for engine in engines)


def records_of(cluster: SmallCluster) -> list[RestoredRecord]:
    """Return the merged records that a backup of all nodes would contain."""
    cluster.apply_tails()
    streams = [
        sorted((key, unpack(key, stored)[2]) for (space, key), stored in engine.data.items() if space == Space.DATA)
        for engine in cluster.engines.values()
    ]
    return [(*split_storage_key(key)[1:], body) for key, body in merged_records(streams)]


def restore(target: SmallCluster, records: Sequence[RestoredRecord], node: int = 1) -> Admin | Failure:
    """Restore these backup records through `node`, and return its answer."""
    answer: Admin | Failure = target.call(lambda reply: target.nodes[node].admin.restore(records, reply))
    return answer
