"""The names of a host's workers, and the placement of replicas among them."""

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing, staged
from quorate.metadata.placement.create import create_ring
from quorate.metadata.plans.plan import plan_join, plan_leave, plan_replace, plan_weight, start
from quorate.metadata.workers import by_host, nodes_named, split_worker_name, worker_name
from tests.support.clusters.small_cluster import member
from tests.unit.dynamo.ring.staged_rings import finish_plan

DEFAULT_QUORUM = Quorum(3, 2, 2)


def make_worker(number: int, host: str, index: int) -> Member:
    return msgspec.structs.replace(member(number), name=worker_name(host, index), host=host)


def make_workers(hosts: int, each: int) -> list[Member]:
    return [
        make_worker((host - 1) * each + index, f"n{host}", index)
        for host in range(1, hosts + 1)
        for index in range(1, each + 1)
    ]


def hosts_of(ring: StagedRing, n: int = 3) -> set[int]:
    """Return the numbers of distinct hosts that the partitions' replicas are on."""
    lists, host = PreferenceLists(ring), {one.number: one.host for one in ring.members}
    return {len({host[number] for number in lists.replicas(partition, n)}) for partition in range(ring.partitions)}


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("n4.2", ("n4", 2)),
        ("a.b.10", ("a.b", 10)),
        *((name, None) for name in ("n4", "n4.", ".2", "n4.02", "n4.0", "n4.x", "n4.²", "n4.-1", "")),
    ],
)
def test_names_of_workers_are_distinguished_from_other_names(name: str, parts: tuple[str, int] | None) -> None:
    assert split_worker_name(name) == parts
    assert parts is None or worker_name(*parts) == name


def test_the_name_of_a_host_selects_all_its_workers() -> None:
    everybody = [make_worker(1, "n1", 10), make_worker(2, "n1", 2), make_worker(3, "n2", 1), member(4)]
    assert [one.number for one in nodes_named(everybody, "n1")] == [2, 1], "in the order of their indices"
    assert [one.number for one in nodes_named(everybody, "n1.10")] == [1]
    assert [one.number for one in nodes_named(everybody, "n4")] == [4]
    assert [one.number for one in nodes_named(everybody, member(3).id)] == [3]
    assert nodes_named(everybody, "n3") == []
    same = msgspec.structs.replace(member(5), name="n1")
    assert nodes_named([*everybody, same], "n1") == [same], "a node's own name comes first"


def test_a_member_name_may_be_given_without_its_domain() -> None:
    """`quorate status` shows names in this short form."""
    names = ["db-1.x.org", "db-10.x.org", "db-2.x.org", "db-2.y.org"]
    everybody = [msgspec.structs.replace(member(number), name=name) for number, name in enumerate(names, start=1)]
    everybody += [make_worker(8, "big.x.org", 2), make_worker(9, "big.x.org", 1)]
    assert [one.number for one in nodes_named(everybody, "db-1")] == [1]
    assert [one.number for one in nodes_named(everybody, "db-2.y")] == [4]
    assert [one.number for one in nodes_named(everybody, "big")] == [9, 8]
    assert nodes_named(everybody, "db") == nodes_named(everybody, "db-1.") == []
    with pytest.raises(CallerError, match="'db-2' is short for db-2"):
        nodes_named(everybody, "db-2")


def test_members_on_different_hosts_are_never_mistaken_for_workers_of_one_host() -> None:
    strangers = [make_worker(1, "10.0.0", 1), msgspec.structs.replace(make_worker(2, "10.0.0", 2), host="elsewhere")]
    with pytest.raises(CallerError, match=r"10\.0\.0\.1, 10\.0\.0\.2 are on different hosts"):
        nodes_named(strangers, "10.0.0")
    assert [name for name, _ in by_host(strangers, lambda one: (one.name, one.host))] == ["10.0.0.1", "10.0.0.2"]


def test_workers_are_grouped_by_host_but_separate_nodes_on_one_machine_are_not() -> None:
    everybody = [member(7), make_worker(2, "n1", 2), make_worker(3, "n2", 1), make_worker(1, "n1", 1)]
    everybody.append(msgspec.structs.replace(member(8), host=member(7).host))
    found = by_host(everybody, lambda one: (one.name, one.host))
    assert [(name, [one.number for one in those]) for name, those in found] == [
        ("n7", [7]), ("n1", [1, 2]), ("n2.1", [3]), ("n8", [8])
    ]  # fmt: skip


def test_replicas_are_on_different_hosts_however_many_workers_each_has() -> None:
    for each in (1, 2, 4):
        ring = staged(create_ring("c" * 32, make_workers(3, each), 128))
        assert hosts_of(ring) == {3}
        used = {number for partition in range(128) for number in PreferenceLists(ring).replicas(partition, 3)}
        assert len(used) == 3 * each, "and all workers are used"


def test_on_one_host_replicas_lie_on_different_workers() -> None:
    ring = staged(create_ring("c" * 32, make_workers(1, 3), 16))
    lists = PreferenceLists(ring)
    assert all(len(set(lists.replicas(partition, 3))) == 3 for partition in range(16))


def test_one_plan_adds_removes_or_replaces_a_host_with_all_its_workers() -> None:
    ring = staged(create_ring("c" * 32, make_workers(3, 2), 128))
    first = start(ring, plan_join(ring, [make_worker(7, "n4", 1), make_worker(8, "n4", 2)], [DEFAULT_QUORUM]))
    assert first.transition is not None and first.transition.joining == [7, 8]
    ring = finish_plan(first)
    assert hosts_of(ring) == {3} and len(ring.members) == 8

    plan = plan_replace(ring, [3, 4], [make_worker(9, "n5", 1), make_worker(10, "n5", 2)], [DEFAULT_QUORUM])
    owned = [place for place, owner in enumerate(ring.owners) if owner in (3, 4)]
    assert [move.partition for move in plan.moves] == owned, "the place and the tokens, and nothing else moves"
    assert [one.number for one in plan.after.members] == [1, 2, 9, 10, 5, 6, 7, 8]
    ring = finish_plan(start(ring, plan))
    assert hosts_of(ring) == {3}

    ring = finish_plan(start(ring, plan_leave(ring, [7, 8], [DEFAULT_QUORUM])))
    assert [one.name for one in ring.members] == ["n1.1", "n1.2", "n5.1", "n5.2", "n3.1", "n3.2"]
    assert hosts_of(ring) == {3} and {gone.number for gone in ring.departed} == {3, 4, 7, 8}


def test_a_host_is_replaced_by_one_with_another_number_of_workers() -> None:
    ring = staged(create_ring("c" * 32, make_workers(3, 2), 128))
    grown = plan_replace(
        ring, [3, 4], [make_worker(number, "n5", number - 6) for number in (7, 8, 9)], [DEFAULT_QUORUM]
    )
    assert [one.number for one in grown.after.members] == [1, 2, 7, 8, 5, 6, 9]
    shrunk = plan_replace(ring, [3, 4], [make_worker(7, "n5", 1)], [DEFAULT_QUORUM], stopped=True)
    assert [one.number for one in shrunk.after.members] == [1, 2, 7, 5, 6]
    assert shrunk.stopped == [3, 4]


def test_a_weight_is_given_to_all_workers_of_a_host() -> None:
    ring = staged(create_ring("c" * 32, make_workers(3, 2), 128))
    after = plan_weight(ring, [1, 2], 2, [DEFAULT_QUORUM]).after
    assert [one.weight for one in after.members] == [2, 2, 1, 1, 1, 1]


def test_the_only_host_cannot_leave() -> None:
    ring = staged(create_ring("c" * 32, make_workers(1, 2), 16))
    with pytest.raises(CallerError, match="cannot remove all members"):
        plan_leave(ring, [1, 2], [Quorum(1, 1, 1)])
