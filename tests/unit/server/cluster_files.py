"""Example cluster files."""

from quorate.base.members import Member
from quorate.server.cluster.cluster_file import ClusterFile, found_cluster
from quorate.server.configuration import NodeConfiguration


def member(number: int) -> Member:
    return Member(
        number, f"{number:032x}", f"n{number}", "here", "", 1, f"127.0.0.1:{7600 + number}",
        f"127.0.0.1:{7400 + number}", f"127.0.0.1:{7500 + number}",
    )  # fmt: skip


def cluster_of(count: int, cluster_id: str = "c" * 32) -> ClusterFile:
    return found_cluster(
        cluster_id,
        [member(number) for number in range(1, count + 1)],
        NodeConfiguration(partitions=16, engine="rocksdb"),
    )
