"""A pop or GETDEL in an always-writable bucket replied UNKNOWN, and its element was gone without a trace.

At feature level 4, the error has the element. From level 5, the node learns the outcome (`test_doubts.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import unquote_to_bytes

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.changes import REMOVE_SEEN
from quorate.core.messages import EarlyResult, ForwardPut, ForwardReply, TakeNotice, TakeNoticeReply, Write
from tests.unit.node.serving.test_kept_lifetimes import Cluster
from tests.unit.node.serving.test_takes import AP, EU, US, Regions, on_key
from tests.unit.node.serving.test_turns import disagree, hold_back, send
from tests.unit.resp_session import Session, command

TAKES = [
    ("SADD @ job", "SPOP @", [b"job"]),
    ("ZADD @ 1.5 job", "ZPOPMIN @", [b"job", b"1.5"]),
    ("ZADD @ 2 job -inf low", "ZMPOP 2 @empty @ MAX COUNT 2", [b"b:{k}", b"job", b"2", b"low", b"-inf"]),
    ("SET @ job", "GETDEL @", [b"job"]),
    ("INCRBY @ 5", "GETDEL @", [b"5"]),
]


def taken_in(reply: Any) -> list[bytes]:
    """As the manual describes it."""
    _, found, taken = str(reply).rpartition("; taken=")
    return [unquote_to_bytes(one) for one in taken.split(",")] if found and str(reply).startswith("UNKNOWN") else []


def faults_of(cluster: Cluster, origin: int) -> dict[str, tuple[Callable[[], object], Callable[[], object]]]:
    """How each begins and ends. None stops the client's node."""
    first, others = cluster.first, set(cluster.nodes) - {origin, cluster.first}
    faults = {"replicas stall": (lambda: cluster.muted.update(others), cluster.muted.clear)}
    if origin != first:
        faults["coordinator stalls"] = (lambda: cluster.muted.add(first), cluster.muted.clear)
        faults["coordinator dies"] = (lambda: cluster.kill(first), lambda: cluster.join(first))
        faults["link breaks"] = (lambda: cluster.cut(origin, first), cluster.heal)
    return faults


@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
@pytest.mark.parametrize("origin", ["first", "fallback"])
def test_whenever_a_fault_begins_the_element_stays_or_reaches_the_client(
    creation: str, take: str, wanted: list[bytes], origin: str
) -> None:
    cluster = Cluster(level=4)
    node, codes = getattr(cluster, origin), set()
    for name, (begin, end) in faults_of(cluster, node).items():
        for delay_ms in range(24):
            cluster.call(node, on_key(f"DEL @; {creation}; wait 10; PING"))
            client = send(cluster, node, on_key(take))
            cluster.world.run(delay_ms)
            if replies := client.replies():
                break
            begin()
            cluster.world.run(1_100)
            end()
            cluster.world.run(1_500)
            (reply,), stays = client.replies(), cluster.call(node, on_key("EXISTS @"))
            code = str(reply).split()[0] if isinstance(reply, Exception) else "done"
            codes.add(code)
            if code == "UNKNOWN":
                assert taken_in(reply) == wanted, (name, delay_ms, reply)
            else:
                assert stays == (code != "done"), (name, delay_ms, reply)
        assert replies, "the faults have met every step"
    assert {"UNKNOWN", "UNAVAILABLE"} <= codes


@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
def test_a_take_that_loses_its_turn_names_its_element(creation: str, take: str, wanted: list[bytes]) -> None:
    cluster = Cluster(level=4)
    cluster.call(cluster.first, on_key(creation))
    disagree(cluster)
    let_go = hold_back(cluster, cluster.first, Write)
    late = send(cluster, cluster.first, on_key(take))
    cluster.world.run(20)
    cluster.call(cluster.second, on_key(take))
    let_go()
    cluster.world.run(1_000)
    assert taken_in(late.replies()[0]) == wanted


@pytest.mark.parametrize("late", [ForwardPut, TakeNotice])
def test_an_attempt_that_was_given_up_is_not_done_later(late: type) -> None:
    cluster = Cluster(level=4)
    cluster.call(cluster.first, on_key("SET @ job"))
    let_go = hold_back(cluster, cluster.second if late is ForwardPut else cluster.first, (late, ForwardReply))
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"job"
    cluster.call(cluster.second, on_key("SET @ next"))
    let_go()
    assert cluster.call(cluster.first, on_key("wait 1000; GET @")) == b"next"


def test_a_silent_taker_leaves_the_element_to_other_clients() -> None:
    cluster = Cluster(level=4)
    cluster.call(cluster.first, on_key("SADD @ job"))
    hold_back(cluster, cluster.fallback, TakeNoticeReply)
    send(cluster, cluster.fallback, on_key("SPOP @"))
    assert cluster.call(cluster.first, on_key("wait 20; SPOP @")) == b"job"


@pytest.mark.parametrize("value", [b"", bytes(range(256)) * 100 + b"; taken=,"], ids=["empty", "binary"])
def test_the_error_carries_any_value_whole(value: bytes) -> None:
    cluster = Cluster(level=4)
    ports = cluster.ports[cluster.second]
    client = Session(server=RespServer(cluster.nodes[cluster.second], ports, ports))
    hold_back(cluster, cluster.first, ForwardReply)
    client.connection.data_received(command("SET", on_key("@"), value) + command("GETDEL", on_key("@")))
    cluster.world.run(1_500)
    assert taken_in(client.replies()[1]) == [value]


def test_the_error_carries_all_members_of_a_long_pop() -> None:
    cluster, members = Cluster(level=4), {b"m%d" % number for number in range(3_000)}
    cluster.call(cluster.first, on_key(f"SADD @ {b' '.join(members).decode()}"))
    delivered = cluster.call(cluster.second, on_key("SPOP @ 1400"))
    hold_back(cluster, cluster.first, ForwardReply)
    named = taken_in(cluster.call(cluster.second, on_key("SPOP @ 1400")))
    left = cluster.call(cluster.first, on_key("SMEMBERS @"))
    assert len(delivered) == len(named) == 1_400 and sorted(delivered + named + left) == sorted(members)


def change_after_each_notice(cluster: Cluster, changes: int, is_dropped: Callable[[Any], bool]) -> list[Any]:
    """The value is the number of changes so far. Returns the notices."""
    cluster.call(cluster.first, on_key("SET @ 0"))
    transmit, notices = cluster.transmit, []

    def change_value(sender: int, target: int, message: Any) -> None:
        if isinstance(message, TakeNotice):
            notices.append(message)
            if len(notices) <= changes:
                send(cluster, cluster.first, on_key(f"SET @ {len(notices)}"))
        if not is_dropped(message):
            transmit(sender, target, message)

    cluster.transmit = change_value
    return notices


def test_a_value_that_changes_after_the_notice_is_named_as_it_was_taken() -> None:
    cluster = Cluster(level=4)
    change_after_each_notice(cluster, 1, lambda message: isinstance(message, ForwardReply))
    assert taken_in(cluster.call(cluster.second, on_key("GETDEL @"))) == [b"1"]
    assert cluster.call(cluster.first, on_key("GET @")) is None


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_value_that_keeps_changing_is_taken_as_it_was_read(is_answered: bool) -> None:
    cluster, removals = Cluster(level=4), []

    def is_dropped(message: Any) -> bool:
        if isinstance(message, ForwardPut) and message.request.changes[0].action == REMOVE_SEEN:
            removals.append(message.id)
            send(cluster, cluster.first, on_key("SET @ later"))
        return not is_answered and isinstance(message, (ForwardReply, EarlyResult)) and message.id in removals

    notices = change_after_each_notice(cluster, 100, is_dropped)
    reply = cluster.call(cluster.second, on_key("GETDEL @"))
    assert ([reply] if is_answered else taken_in(reply)) == [b"%d" % len(notices)]
    assert cluster.call(cluster.first, on_key("GET @")) == b"later"


def test_a_take_that_the_first_region_has_not_stored_names_its_element() -> None:
    cluster = Regions(level=4)
    cluster.call(2, on_key("SET @ job; wait 500; PING"))
    cluster.world.at(190, lambda: [cluster.cut(one, other) for one in US for other in EU + AP])
    assert taken_in(cluster.call(2, on_key("GETDEL @"))) == [b"job"]


def test_a_region_that_does_not_store_the_bucket_takes() -> None:
    cluster = Regions("regions=eu,us")
    cluster.until_steady()
    for creation, take, wanted in TAKES:
        assert repr(wanted[-1]) in repr(cluster.call(AP[0], on_key(f"{creation}; wait 500; {take}")))


def test_a_take_that_meets_a_change_to_conflicts_none_takes_nothing() -> None:
    cluster = Cluster(level=4)
    cluster.call(cluster.first, on_key("SET @ job"))
    let_go = hold_back(cluster, cluster.second, ForwardPut)
    send(cluster, cluster.second, on_key("GETDEL @"))
    cluster.call(cluster.first, on_key("wait 1100; SET @ next; KV.BUCKET b conflicts=none"))
    cluster.run_until(lambda: all(node.view.bucket(b"b").serialised for node in cluster.nodes.values()), "it changes")
    let_go()
    assert cluster.call(cluster.first, on_key("wait 1000; GET @")) == b"next"


def test_level_3_sends_no_notice() -> None:
    cluster = Cluster(level=3)
    assert cluster.call(cluster.second, on_key("SET @ job; GETDEL @")) == b"job"
    forwards = [message for _, _, message in cluster.sent if isinstance(message, (ForwardPut, TakeNotice))]
    assert forwards and all(isinstance(one, ForwardPut) and one.request.taker is None for one in forwards)
