"""How a client learns the ring, and the schedule of its background work, without IO."""

from typing import Any

import hiredis
import msgspec
import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.base.limits import RING_POLL_INTERVAL_MS
from quorate.base.members import Member
from quorate.client.policy.housekeeping import HousekeepingSchedule, learn_ring, placement_of_buckets
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind
from quorate.client.wire.ring_reply import Placement
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side, staged
from quorate.metadata.placement.stages import begin_plan, next_stage

CONNECTION_REFUSED = AttemptFailure(FailureKind.NOT_SENT, "refused")


def ring_of(numbers: list[int], version: int = 1, cluster_id: str = "c" * 32) -> Ring:
    members = [Member(n, f"{n:032x}", f"n{n}", f"h{n}", "z", 1, "", f"10.0.0.{n}:7401", "") for n in numbers]
    return Ring(cluster_id, version, members, [numbers[p % len(numbers)] for p in range(16)])


def run_learn_ring(
    router: Router[Node], seeds: list[str], answers: dict[str, Any]
) -> tuple[list[tuple[str, Command]], list[str]]:
    """Run `learn_ring` against `answers` (address → reply). Returns the requests, and the nodes to close."""
    to_close: list[Node] = []
    asked = []
    steps = learn_ring(router, seeds, to_close)
    try:
        node, command = next(steps)
        while True:
            asked.append((node.address, command))
            reply = answers.get(node.address, CONNECTION_REFUSED)
            if isinstance(reply, Ring):
                reply = msgspec.json.encode(reply) if command.verb == "KV.RING" else b"{}"
            node, command = steps.send(reply)
    except StopIteration:
        return asked, [node.address for node in to_close]


def test_the_first_seed_that_answers_supplies_the_ring() -> None:
    router: Router[Node] = Router(Node)
    ring = ring_of([1, 2])
    asked, to_close = run_learn_ring(
        router, ["10.0.0.9:7401", "10.0.0.1:7401", "10.0.0.2:7401"], {"10.0.0.1:7401": ring}
    )
    assert [(address, command.verb) for address, command in asked] == [
        ("10.0.0.9:7401", "KV.RING"),
        ("10.0.0.1:7401", "KV.RING"),
        ("10.0.0.1:7401", "KV.BUCKETS"),
    ]
    assert router.ring == ring
    assert sorted(to_close) == ["10.0.0.2:7401", "10.0.0.9:7401"], "the node that told the ring is kept and used"


def test_the_client_routes_through_a_seed_outside_the_ring_until_a_member_answers() -> None:
    router: Router[Node] = Router(Node)
    seeds = ["localhost:7401", "localhost:7402"]
    _, to_close = run_learn_ring(router, seeds, {"localhost:7401": ring_of([1])})
    assert to_close == ["localhost:7402"]
    assert list(router.nodes) == ["10.0.0.1:7401"]
    assert router.nodes["10.0.0.1:7401"].suspected, "nobody has reached it by this address"
    assert router.gateway is not None and router.gateway.address == "localhost:7401"
    asked, to_close = run_learn_ring(router, seeds, {"localhost:7401": None})
    assert [address for address, _ in asked] == ["localhost:7401"], "not first the members that do not answer"
    assert asked[0][1].head.endswith(b"$1\r\n1\r\n"), "it is asked for a newer ring only"
    assert to_close == ["localhost:7402"]
    _, to_close = run_learn_ring(router, seeds, {"localhost:7402": ring_of([1], version=2)})
    assert to_close == ["localhost:7401"], "another seed takes its place"
    router.nodes["10.0.0.1:7401"].on_probe_reply()
    _, to_close = run_learn_ring(router, seeds, {"10.0.0.1:7401": None})
    assert "localhost:7402" in to_close and router.gateway is None


def test_a_ring_refresh_asks_only_for_a_newer_ring() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2], version=7))
    asked, _ = run_learn_ring(router, ["10.0.0.1:7401"], {"10.0.0.1:7401": None})
    assert [(address, command.head.endswith(b"$1\r\n7\r\n")) for address, command in asked] == [("10.0.0.1:7401", True)]


def test_a_ring_refresh_asks_suspected_members_last() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2, 3]))
    router.nodes["10.0.0.1:7401"].suspect(0.0)
    with pytest.raises(Unavailable) as caught:
        run_learn_ring(router, ["10.0.0.8:7401"], {})
    order = [str(caught.value).index(f"10.0.0.{n}:") for n in (2, 3, 8, 1)]
    assert order == sorted(order)


def test_ring_refreshes_rotate_among_all_members() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2, 3], version=7))
    asked = [run_learn_ring(router, [], dict.fromkeys(router.nodes))[0][0][0] for _ in range(6)]
    assert asked == [f"10.0.0.{n}:7401" for n in (1, 2, 3, 1, 2, 3)]


def test_if_all_known_members_are_gone_the_seeds_are_asked_again() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2]))
    newer = ring_of([8, 9], version=30)
    asked, to_close = run_learn_ring(router, ["10.0.0.8:7401", "10.0.0.1:7401"], {"10.0.0.8:7401": newer})
    assert [address for address, command in asked if command.verb == "KV.RING"][-1] == "10.0.0.8:7401"
    assert sorted(router.nodes) == ["10.0.0.8:7401", "10.0.0.9:7401"]
    assert sorted(to_close) == ["10.0.0.1:7401", "10.0.0.2:7401"]


def test_while_nodes_join_the_client_routes_to_the_replicas_that_serve_reads() -> None:
    router: Router[Node] = Router(Node)
    before = staged(ring_of([1, 2, 3]))
    after = ring_of([2, 3, 4])
    joint = begin_plan(before, "plan", Side(after.members, after.owners), [])
    run_learn_ring(router, ["10.0.0.1:7401"], {"10.0.0.1:7401": joint})
    assert sorted(router.nodes) == ["10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"]
    assert router.ring is not None
    assert (router.ring.version, router.ring.owners) == (2, before.owners)
    _, to_close = run_learn_ring(router, [], {"10.0.0.2:7401": next_stage(joint)})
    assert to_close == ["10.0.0.1:7401"], "n1 is not read any more"
    assert sorted(router.nodes) == ["10.0.0.2:7401", "10.0.0.3:7401", "10.0.0.4:7401"]
    assert (router.ring.version, router.ring.owners) == (3, after.owners)
    run_learn_ring(router, [], {"10.0.0.2:7401": next_stage(next_stage(joint))})
    assert router.ring.version == 4


def test_a_ring_with_invalid_read_replicas_is_ignored() -> None:
    router: Router[Node] = Router(Node)
    before = staged(ring_of([1, 2]))
    joint = begin_plan(before, "plan", Side(before.members, [7] * 16), [])
    with pytest.raises(Unavailable, match="owner is not a member"):
        run_learn_ring(router, ["10.0.0.1:7401"], {"10.0.0.1:7401": next_stage(joint)})


def test_the_default_n_comes_with_the_ring_and_an_invalid_n_is_ignored() -> None:
    encoded = msgspec.to_builtins(ring_of([1, 2, 3, 4]))
    for told, n in ((1, 1), (0, 3), (99, 3)):
        router: Router[Node] = Router(Node)
        run_learn_ring(
            router, ["10.0.0.1:7401"], {"10.0.0.1:7401": msgspec.json.encode({**encoded, "default_n": told})}
        )
        assert len(router.replicas(b"b", 0)) == n


def test_the_client_keeps_the_known_bucket_placement_if_a_later_query_fails() -> None:
    router: Router[Node] = Router(Node)
    ring = ring_of([1, 2, 3])

    def follow(version: int, answer: object) -> None:
        steps = learn_ring(router, ["localhost:7401"], [])
        next(steps)
        steps.send(msgspec.json.encode(msgspec.structs.replace(ring, version=version)))
        with pytest.raises(StopIteration):
            steps.send(answer)

    follow(1, b'{"carts": {"n": 1}}')
    assert len(router.replicas(b"carts", 0)) == 1
    follow(2, CONNECTION_REFUSED)
    assert len(router.replicas(b"carts", 0)) == 1


def test_the_client_ignores_a_seed_address_of_another_cluster() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1]))
    stranger = ring_of([8], version=99, cluster_id="d" * 32)
    steps = learn_ring(router, ["10.0.0.8:7401"], [])
    next(steps)
    node, command = steps.send(CONNECTION_REFUSED)
    assert node.address == "10.0.0.8:7401"
    assert command.head == b"*1\r\n$7\r\nKV.RING\r\n", "it has to show its ring, not only to say that it is no newer"
    with pytest.raises(Unavailable, match="belongs to cluster"):
        steps.send(msgspec.json.encode(stranger))
    assert list(router.nodes) == ["10.0.0.1:7401"]


@pytest.mark.parametrize(
    "reply",
    [b"{}", b"not json", None, 5, [b"x"]]
    + [msgspec.json.encode(msgspec.structs.replace(ring_of([1]), owners=owners)) for owners in ([], [1, 1, 1], [2, 2])],
)
def test_an_invalid_ring_is_ignored(reply: object) -> None:
    router: Router[Node] = Router(Node)
    run_learn_ring(router, ["10.0.0.8:7401", "10.0.0.1:7401"], {"10.0.0.8:7401": reply, "10.0.0.1:7401": ring_of([1])})
    assert list(router.nodes) == ["10.0.0.1:7401"]


@pytest.mark.parametrize(
    ("error", "words"),
    [
        ("WRONGPASS wrong password", "wrong password"),
        ("NOAUTH Authentication required.", "pass password="),
        ("ERR unknown command 'KV.RING'", "not the client port of a Quorate node"),
    ],
)
def test_a_seed_that_refuses_the_client_is_reported_but_does_not_prevent_using_another_seed(
    error: str, words: str
) -> None:
    router: Router[Node] = Router(Node)
    refusal = hiredis.ReplyError(error)
    with pytest.raises(CallerError, match=words) as caught:
        run_learn_ring(router, ["10.0.0.8:7401", "10.0.0.9:7401"], {"10.0.0.8:7401": refusal, "10.0.0.9:7401": refusal})
    denied = not error.startswith("ERR ")
    assert ("10.0.0.8" in str(caught.value) and "10.0.0.9" in str(caught.value)) is not denied, "one short sentence"
    with pytest.raises(CallerError if denied else Unavailable, match=words):
        run_learn_ring(router, ["10.0.0.8:7401", "10.0.0.9:7401"], {"10.0.0.8:7401": refusal})
    run_learn_ring(
        router, ["10.0.0.8:7401", "10.0.0.1:7401"], {"10.0.0.8:7401": refusal, "10.0.0.1:7401": ring_of([1])}
    )
    assert router.ring == ring_of([1])


def test_the_client_learns_the_placement_of_buckets() -> None:
    assert placement_of_buckets(b'{"carts":{"n":1,"r":1},"x":{"n":99},"y":{}}') == {b"carts": Placement(1)}
    assert placement_of_buckets(b'{"buckets":{"n":2}}') == {b"buckets": Placement(2)}
    for useless in (b"[]", b"{", None, CONNECTION_REFUSED, 7):
        assert placement_of_buckets(useless) == {}


def test_the_ring_is_polled_at_its_interval_and_sooner_on_demand() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2]))
    timetable = HousekeepingSchedule(0.0)
    assert not timetable.poll_is_due(router, RING_POLL_INTERVAL_MS - 1.0)
    assert timetable.poll_is_due(router, RING_POLL_INTERVAL_MS)
    router.ring_wanted = True
    assert not timetable.poll_is_due(router, RING_POLL_INTERVAL_MS + 10.0), "a thousand failures are one question"
    assert timetable.poll_is_due(router, RING_POLL_INTERVAL_MS + 500.0)
    assert not router.ring_wanted


def test_the_housekeeping_loop_wakes_in_time_to_probe_a_suspected_node() -> None:
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2]))
    timetable = HousekeepingSchedule(0.0)
    calm_ms = timetable.wait_ms(router, 0.0)
    router.nodes["10.0.0.1:7401"].suspect(0.0)
    assert timetable.wait_ms(router, 0.0) == router.nodes["10.0.0.1:7401"].probe_at_ms < calm_ms
    assert timetable.wait_ms(router, 10_000.0) > 0, "never a loop without a pause"
