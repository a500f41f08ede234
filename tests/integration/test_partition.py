"""A partition into two and three nodes, which then heals: real processes in two network namespaces.

Both halves must take writes, with W=1 and through fallbacks with W=2, from the first moment on, before any node has
detected the partition. After healing nothing is lost: values that were written on both sides become siblings (SOSP
2007, §4.4, §4.6), and counters and sets have the changes of both.

Packets are dropped silently, as on a broken network: no connection is refused or reset. That needs root and network
namespaces; without them the test is skipped, and the simulator still has the same scenario.
"""

import os
import socket
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from quorate.base.errors import OutcomeUnknown
from quorate.base.members import Member
from quorate.cli.connections.link import Link
from quorate.cli.nodes.local_cluster import LocalCluster
from quorate.server.cluster.cluster_file import found_cluster, write_cluster_file
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import new_id
from tests.support.processes.cluster import Cluster
from tests.support.processes.settled import (
    differing_keys,
    eventually,
    wait_until_all_connected,
    wait_until_hints_are_delivered,
)
from tests.support.project.programs import require_programs

pytestmark = pytest.mark.integration

PASSWORD = "open"
KEYS = 30


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, timeout=10)


class Side:
    """One half of the network: a namespace with an address, and a thread that lives in it."""

    def __init__(self, name: str, index: int) -> None:
        self.name = name
        self.address = f"10.99.{index}.1"
        self.link_address = f"10.99.9.{index}"
        self.interface = f"{name}-link"
        self._thread = ThreadPoolExecutor(1)

    def make(self) -> None:
        ip("netns", "add", self.name)
        ip("-n", self.name, "link", "set", "lo", "up")
        ip("-n", self.name, "addr", "add", f"{self.address}/32", "dev", "lo")

    def join(self) -> None:
        """Move this thread, and every socket that it will open, into the namespace."""

        def enter() -> None:
            descriptor = os.open(f"/run/netns/{self.name}", os.O_RDONLY)
            try:
                os.setns(descriptor, os.CLONE_NEWNET)
            finally:
                os.close(descriptor)

        self._thread.submit(enter).result(timeout=10)

    def connect(self, other: Side) -> None:
        """Add the route to the other side."""
        route = [f"{other.address}/32", "via", other.link_address, "dev", self.interface, "src", self.address]
        ip("-n", self.name, "route", "replace", *route)

    def cut_off(self, other: Side) -> None:
        ip("-n", self.name, "route", "replace", "blackhole", f"{other.address}/32")

    def do[T](self, what: Callable[[], T]) -> T:
        """Do `what` on this side of the network."""
        return self._thread.submit(what).result(timeout=120)

    def remove(self) -> None:
        self._thread.shutdown()
        subprocess.run(["ip", "netns", "del", self.name], check=False, capture_output=True, timeout=10)


@pytest.fixture(scope="module")
def sides() -> Iterator[tuple[Side, Side]]:
    """Create two connected network namespaces, or skip the test if that is impossible."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    require_programs("ip")
    left, right = Side(f"ql{os.getpid()}", 1), Side(f"qr{os.getpid()}", 2)
    try:
        try:
            left.make()
            right.make()
            ends = ["name", left.interface, "netns", left.name], ["name", right.interface, "netns", right.name]
            ip("link", "add", *ends[0], "type", "veth", "peer", *ends[1])
        except subprocess.CalledProcessError as error:
            pytest.skip(f"network namespaces are not allowed here: {error.stderr.decode().strip()}")
        for side, other in ((left, right), (right, left)):
            ip("-n", side.name, "addr", "add", f"{side.link_address}/24", "dev", side.interface)
            ip("-n", side.name, "link", "set", side.interface, "up")
            side.connect(other)
            side.join()
        yield left, right
    finally:
        left.remove()
        right.remove()


@pytest.fixture(scope="module")
def split(sides: tuple[Side, Side], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Nodes 1 and 2 run on the left, and 3, 4 and 5 on the right. Each test cuts the network, and heals it."""
    left, right = sides
    members = [
        Member(
            number=number,
            id=new_id(),
            name=f"n{number}",
            host=f"{socket.gethostname()}-{number}",
            zone="",
            weight=1,
            peer_address=f"{side.address}:{7600 + number}",
            client_address=f"{side.address}:{7400 + number}",
            http_address=f"{side.address}:{7500 + number}",
        )
        for number, side in ((1, left), (2, left), (3, right), (4, right), (5, right))
    ]
    founding = found_cluster(new_id(), members, NodeConfiguration(partitions=64, engine="rocksdb", password=PASSWORD))
    plan = LocalCluster(tmp_path_factory.mktemp("split") / "data", founding, created=True)
    write_cluster_file(plan.cluster_path, founding)

    def run_in_namespace(member: Member, command: list[str]) -> list[str]:
        return ["ip", "netns", "exec", left.name if member.number <= 2 else right.name, *command, "--allow-clear-text"]

    cluster = Cluster(plan, patient=True, adapt_command=run_in_namespace)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def test_both_sides_of_a_partition_accept_writes_and_lose_none(sides: tuple[Side, Side], split: Cluster) -> None:
    left, right = sides
    a = left.do(lambda: Link(split.address(1), PASSWORD))
    b = right.do(lambda: Link(split.address(3), PASSWORD))
    contexts = {number: a.command("KV.PUT", f"carts:both-{number}", "base", "W", 3) for number in range(KEYS)}

    left.cut_off(right)
    right.cut_off(left)
    for side, link in (("left", a), ("right", b)):
        # No node has detected the partition, so the first writes wait for replicas that never answer. With an operation
        # id, which our clients send, a node may take over a write that it has forwarded to a silent node.
        for number in range(5):
            key = f"carts:early-{side}-{number}"
            link.command("KV.PUT", key, side, "W", 1 + number % 2, "OP", key)
    eventually("both sides notice", lambda: seen_down(a) == {"n3", "n4", "n5"} and seen_down(b) == {"n1", "n2"})
    for side, link in (("left", a), ("right", b)):
        for number in range(KEYS):
            w = 1 + number % 2
            link.command("KV.PUT", f"carts:both-{number}", side, "CTX", contexts[number], "W", w)
            link.command("KV.PUT", f"carts:new-{side}-{number}", side, "W", w)
            assert values(link, f"carts:new-{side}-{number}") == [side.encode()]

    left.connect(right)
    right.connect(left)
    wait_until_all_connected(a, names=[member.name for member in split.members])
    wait_until_hints_are_delivered(a)
    news = [f"carts:new-{side}-{number}" for side in ("left", "right") for number in range(KEYS)]
    early = [f"carts:early-{side}-{number}" for side in ("left", "right") for number in range(5)]
    both = [f"carts:both-{number}" for number in range(KEYS)]
    assert differing_keys(a, news + early + both) == [], "handoff alone makes all replicas the same"
    for key in news + early:
        assert values(b, key) == [key.split("-")[1].encode()]
    for number, key in enumerate(both):
        assert values(a, key) == [b"left", b"right"], "concurrent updates are siblings, and none is lost"
        context, _ = a.command("KV.GET", key)
        a.command("KV.PUT", key, f"merged {number}", "CTX", context)
        assert values(b, key) == [f"merged {number}".encode()]


@pytest.mark.slow
def test_counter_and_set_changes_on_both_sides_of_a_partition_all_survive(
    sides: tuple[Side, Side], split: Cluster
) -> None:
    """Two clients on each side, through different nodes, change the same keys at the same time."""
    left, right = sides
    every = {n: (left if n <= 2 else right).do(partial(Link, split.address(n), PASSWORD)) for n in (1, 2, 3, 4, 5)}
    links, a = {n: every[n] for n in (1, 2, 3, 4)}, every[1]
    counters = [f"pages:visits-{number}" for number in range(KEYS)]
    sets = [key for key in (f"pages:tags-{number}" for number in range(3 * KEYS)) if on_both_sides(a, key)]
    for key in sets:
        a.command("SADD", key, "base", *[f"old-{n}" for n in links], "disputed")
    eventually("both sides have the sets", lambda: differing_keys(a, sets) == [])
    done, unknown = Counter[tuple[str, int]](), Counter[tuple[str, int]]()

    def count(n: int) -> None:
        for key in counters:
            try:
                links[n].command("INCRBY", key, n, write=True)
            except OutcomeUnknown:
                unknown[key, n] += n
            else:
                done[key, n] += n

    def change(n: int) -> None:
        for key in sets:
            assert links[n].command("SADD", key, f"new-{n}", write=True) == 1
            assert links[n].command("SREM", key, f"old-{n}", write=True) == 1
            links[n].command("SREM" if n <= 2 else "SADD", key, "disputed", write=True)

    all_together(count)
    left.cut_off(right)
    right.cut_off(left)
    all_together(count)  # No node has detected the partition yet, so some increments go to a node that never answers.
    eventually("all nodes notice", lambda: all(seen_down(link) == other_side(n) for n, link in every.items()))
    lost = unknown.copy()
    all_together(count, times=3)
    all_together(change)
    assert unknown == lost, "once both sides have noticed, every increment is acknowledged"

    left.connect(right)
    right.connect(left)
    all_together(count)
    wait_until_all_connected(a, names=[member.name for member in split.members])
    wait_until_hints_are_delivered(a)
    assert differing_keys(a, counters + sets) == []
    members = sorted([b"base", b"disputed", *[b"new-%d" % n for n in links]])
    for link in links.values():
        for key in counters:
            least = sum([done[key, n] for n in links])
            assert least <= int(link.command("GET", key)) <= least + sum([unknown[key, n] for n in links])
        assert {key: sorted(link.command("SMEMBERS", key)) for key in sets} == dict.fromkeys(sets, members)


def other_side(number: int) -> set[str]:
    return {"n3", "n4", "n5"} if number <= 2 else {"n1", "n2"}


def all_together(work: Callable[[int], None], times: int = 1) -> None:
    """Run `work` for clients 1 to 4 concurrently, `times` times."""
    with ThreadPoolExecutor(4) as threads:
        for _ in range(times):
            list(threads.map(work, range(1, 5)))


def on_both_sides(link: Link, key: str) -> bool:
    """Return whether `key` has a replica on each side. A side without one cannot read the set, so it refuses
    removals."""
    replicas = {replica["node"] for replica in link.document("KV.WHERE", key)["replicas"]}
    return bool(replicas & {"n1", "n2"})


def values(link: Link, key: str) -> list[Any]:
    return sorted(sibling[0] for sibling in link.command("KV.GET", key)[1])


def seen_down(link: Link) -> set[str]:
    """Return the nodes that the queried node considers down."""
    document = link.document("KV.STATUS")
    reports = {member["name"]: member["report"] for member in document["members"]}
    peers = reports[document["seen_by"]]["peers"]
    return {name for name, opinion in peers.items() if opinion["state"] == "down"}
