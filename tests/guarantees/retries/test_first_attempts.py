"""A write that replaces a retried write replaces all its attempts, also those that arrive later."""

import asyncio
from itertools import permutations
from typing import Any

import pytest

import quorate.aio
from quorate.base.failure import Failure
from quorate.cli.connections.link import Link
from quorate.client.wire.commands import cluster_command, delete_command, operation_id, put_command
from quorate.client.wire.protocol import Command
from quorate.dynamo.quorum.messages import Conflict, Write
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record, decode_record
from quorate.interface.store import ExpiryRequest
from quorate.net.messages import PeerMessage
from quorate.replica.tombstones.messages import HoldsAsk
from quorate.values.requests import PutRequest
from quorate.values.versions import retention
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from quorate.values.versions.context_tokens import decode_context
from tests.support.clusters.conversion_cluster import begin_conversion, convert_bucket, converted_cluster, last_value
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.outcome_cluster import KEY as REPEATED_KEY
from tests.support.clusters.outcome_cluster import KINDS, execute, kind_of, outcome_cluster, resume_nodes, stop_nodes
from tests.support.clusters.redis_cluster import RedisCluster, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import (
    each_always_writable_kind,
    each_single_value_kind,
    read_token,
    values_after_healing,
)
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket, isolate, record_at

# --- A node stores an attempt and is cut off. The client retries through another node.


OPERATION = 7


def retried_elsewhere() -> SmallCluster:
    """Return a cluster in which node 3 stored a put of `one` and was cut off, and the put was retried at node 1."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"before")
    cluster.delay_ms[3] = 50
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"one", operation=OPERATION), lambda _: None)
    cluster.world.run(5)
    cluster.cut(3, 1)
    cluster.cut(3, 2)
    del cluster.delay_ms[3]
    cluster.world.run(2_000)
    assert cluster.values(3, b"k", r=1) == [b"one"]
    assert cluster.values(1, b"k") == [b"before"]
    assert isinstance(cluster.put(1, b"k", b"one", operation=OPERATION, repeated=True), PutResult)
    return cluster


@pytest.mark.every_case
@pytest.mark.parametrize("later", [None, b"two"])
@pytest.mark.parametrize("node", [1, 2])
def test_a_write_that_replaces_a_retried_write_replaces_all_its_attempts(later: bytes | None, node: int) -> None:
    cluster = retried_elsewhere()
    assert isinstance(cluster.put(node, b"k", later or b"", delete=later is None), PutResult)
    cluster.heal()
    cluster.world.run(5_000)
    for reader in (1, 2, 3):
        assert cluster.values(reader, b"k", r=3) == ([later] if later else [])


@pytest.mark.sources
def test_the_tests_catch_a_first_attempt_that_survives_its_replaced_retry() -> None:
    with caught("no-attempt-ends-with-another"):
        test_a_write_that_replaces_a_retried_write_replaces_all_its_attempts(b"two", 1)


def test_retrying_a_put_after_its_value_was_deleted_does_not_bring_the_value_back() -> None:
    cluster = SmallCluster()
    written = cluster.put(1, b"k", b"one", operation=OPERATION)
    assert isinstance(written, PutResult)
    assert isinstance(cluster.delete(2, b"k", None), PutResult)
    again = cluster.put(3, b"k", b"one", operation=OPERATION, repeated=True)
    assert isinstance(again, PutResult)
    assert cluster.values(1, b"k", r=3) == []
    assert isinstance(cluster.put(1, b"k", b"two", again.context), PutResult)
    assert cluster.values(2, b"k", r=3) == [b"two"]


def test_the_operation_id_of_a_deleted_write_cannot_be_reused_for_another_write() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"one", operation=OPERATION)
    cluster.delete(2, b"k", None)
    refused = cluster.put(3, b"k", b"two", operation=OPERATION)
    assert isinstance(refused, Failure) and refused.kind == "caller" and "operation id" in refused.message


@pytest.mark.parametrize("later", [None, b"two"])
def test_an_outdated_coordinator_replaces_all_attempts_of_a_retried_put(
    later: bytes | None,
) -> None:
    cluster = SmallCluster(5)
    (first, second, third), (fallback, other) = cluster.preference_list(b"k")
    cluster.delay_ms[third] = 50
    cluster.nodes[third].put(PutRequest(b"b", b"k", b"one", operation=OPERATION), lambda _: None)
    cluster.world.run(5)
    for member in (first, second, fallback, other):
        cluster.cut(third, member)
    for member in (first, fallback, other):
        cluster.cut(second, member)
    del cluster.delay_ms[third]
    assert isinstance(cluster.put(first, b"k", b"one", operation=OPERATION, repeated=True, age_ms=10), PutResult)
    cluster.kill(fallback)
    cluster.kill(other)
    cluster.cut_links -= {(first, second), (second, first)}
    cluster.connect(first, second)
    cluster.world.run(2_000)
    assert isinstance(cluster.put(second, b"k", later or b"", delete=later is None), PutResult)
    assert cluster.counter("puts_in_two_rounds") == 1
    cluster.heal()
    cluster.come_back(fallback, other)
    cluster.world.run(5_000)
    for reader in (first, second, third):
        assert cluster.values(reader, b"k", r=3) == ([later] if later else [])


@pytest.mark.every_case
@pytest.mark.parametrize("later", [None, b"two"])
def test_a_delayed_attempt_of_a_put_does_not_undo_later_writes(
    later: bytes | None,
) -> None:
    """The put learns of the later write in its first round, and must not replace that write in its second."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"before", w=3)
    cluster.delay_ms[1] = 30
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"one", operation=OPERATION, timeout_ms=125), lambda _: None)
    cluster.world.run(3)
    assert isinstance(cluster.put(2, b"k", b"one", operation=OPERATION, repeated=True), PutResult)
    assert isinstance(cluster.put(2, b"k", later or b"", delete=later is None), PutResult)
    cluster.world.run(3_000)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[later] if later else []] * 3


@pytest.mark.every_case
@pytest.mark.parametrize("later", [None, b"two"])
def test_the_context_of_a_delete_covers_all_attempts_of_the_deleted_put(
    later: bytes | None,
) -> None:
    """The next writer passes the context to a node that holds the first attempt, and has not received the delete."""
    cluster = retried_elsewhere()
    deleted = cluster.delete(1, b"k", None)
    assert isinstance(deleted, PutResult)
    cluster.heal(introduced=True)
    assert isinstance(cluster.put(3, b"k", later or b"", deleted.context, delete=later is None), PutResult)
    cluster.world.run(5_000)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[later] if later else []] * 3


# --- A node fails under a busy key, and all its clients retry elsewhere.


CLIENTS = 50


def retry(cluster: RedisCluster, operation: int, **more: object) -> PutResult | Failure:
    value = b"%d" % operation
    return cluster.put(cluster.second, b"{k}", value, operation=operation, repeated=True, age_ms=50, **more)


def after_a_failure(conflicts: str = "siblings", clients: int = CLIENTS, **more: object) -> RedisCluster:
    """Return a cluster in which `first` stored operation 25 and was cut off, and all clients retried at `second`."""
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.delay_ms[cluster.first] = 50
    cluster.nodes[cluster.first].put(PutRequest(b"b", b"{k}", b"25", operation=25, **more), lambda _: None)
    cluster.world.run(5)
    isolate(cluster, cluster.first)
    del cluster.delay_ms[cluster.first]
    cluster.world.run(2_000)
    for operation in range(1, clients + 1):
        assert isinstance(retry(cluster, operation, **more), PutResult)
    return cluster


def count_listed_operations(cluster: RedisCluster) -> int:
    record = record_at(cluster, cluster.second, b"{k}")
    return max(len(sibling.ended) for sibling in record.siblings)


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize(
    ("lines", "left"),
    [
        ("DEL b:{k}", ()),
        ("GETDEL b:{k}", ()),
        ("SET b:{k} new", (b"new",)),
        ("APPEND b:{k} +", (b"50+",)),
        ("KV.DEL b:{k} CTX @", ()),
        ("KV.PUT b:{k} new CTX @", (b"new",)),
        ("DEL b:{k}; SADD b:{k} a; wait 120000; DEL b:{k}", ()),
        ("wait 120000; SET b:{k} new PX 10", ()),
    ],
)
def test_overwriting_a_retried_put_also_replaces_its_first_attempt(
    conflicts: str, lines: str, left: tuple[bytes, ...]
) -> None:
    cluster = after_a_failure(conflicts)
    assert not isinstance(cluster.call(cluster.second, lines.replace("@", read_token(cluster))), Exception)
    assert values_after_healing(cluster) == {left}


@pytest.mark.extended
def test_deleting_many_retried_siblings_also_removes_their_delayed_first_attempts() -> None:
    cluster = after_a_failure(context=decode_context(""))
    assert len(cluster.values(cluster.second, b"{k}")) == CLIENTS
    assert not isinstance(cluster.call(cluster.second, f"KV.DEL b:{{k}} CTX {read_token(cluster)}"), Exception)
    assert values_after_healing(cluster) == {()}


def test_a_delete_through_a_returning_node_removes_all_attempts_of_retried_writes() -> None:
    cluster = after_a_failure()
    token = read_token(cluster)
    assert len(token) < 400
    cluster.heal(introduced=True)
    assert isinstance(cluster.put(cluster.first, b"{k}", context=decode_context(token), delete=True), PutResult)
    assert values_after_healing(cluster) == {()}


def test_a_write_with_a_context_is_refused_if_its_node_cannot_look_up_replaced_retries() -> None:
    cluster = after_a_failure()
    refused = cluster.put(cluster.first, b"{k}", b"new", decode_context(read_token(cluster)), w=1)
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert values_after_healing(cluster) == {(b"50",)}


@pytest.mark.extended
def test_a_retried_put_stays_deleted_however_long_a_fallback_holds_its_first_attempt() -> None:
    cluster = tagged_cluster()
    isolate(cluster, cluster.fallback)
    cluster.world.run(2_000)
    assert isinstance(cluster.put(cluster.fallback, b"{k}", b"25", operation=25, w=1), PutResult)
    for operation in range(1, CLIENTS + 1):
        assert isinstance(retry(cluster, operation), PutResult)
    cluster.world.run(181_000)
    cluster.pass_time_in_touch()
    assert cluster.call(cluster.second, "DEL b:{k}") == 1
    assert values_after_healing(cluster) == {()}


@pytest.mark.extended
@pytest.mark.parametrize("line", ["SET b:{k} new", "APPEND b:{k} +", "DEL b:{k}"])
def test_a_keys_list_of_retried_operation_ids_shrinks_once_all_attempts_have_arrived(line: str) -> None:
    cluster = after_a_failure()
    assert values_after_healing(cluster) == {(b"50",)}
    cluster.call(cluster.second, "wait 181000; SET b:{k} early")
    assert count_listed_operations(cluster) > CLIENTS
    cluster.pass_time_in_touch()
    cluster.call(cluster.second, line)
    assert count_listed_operations(cluster) < retention.SHORT_LIST_MAX


@pytest.mark.sources
def test_a_key_with_a_full_retry_list_refuses_retries_and_accepts_other_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "RETRIES_MAX", CLIENTS)
    cluster = after_a_failure(clients=CLIENTS - 1)
    refused = retry(cluster, CLIENTS)
    assert isinstance(refused, Failure) and refused.kind == "unknown"
    assert cluster.values(cluster.second, b"{k}") == [b"%d" % (CLIENTS - 1)]
    assert isinstance(retry(cluster, 7), PutResult)
    assert cluster.call(cluster.second, "DEL b:{k}") == 1
    assert values_after_healing(cluster) == {()}


# --- A node does not begin a write that its client has given up.


ATTEMPT_MS = 125
KEYS = [f"k{number}" for number in range(60)]


def put_with_an_id(value: bytes) -> Command:
    return put_command(b"b", "k", value, operation_id(), None, None, None, None, None, False)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("later", "left"),
    [(delete_command(b"b", "k", operation_id(), None, None, False), []), (put_with_an_id(b"new"), [b"new"])],
)
@each_always_writable_kind
def test_a_node_does_not_start_a_put_whose_client_has_already_given_up_waiting(
    conflicts: str, later: Command, left: list[bytes]
) -> None:
    cluster = SmallCluster()
    configure_bucket(cluster, conflicts=conflicts)
    clock = cluster.ports[3]
    nodes = [session_of(cluster, number) for number in (1, 2)]

    def answer(node: int, payload: bytes) -> Any:
        nodes[node].connection.data_received(payload)
        cluster.world.run(20)
        return nodes[node].replies()[0]

    for node in (0, 1):
        answer(node, cluster_command().payload(ATTEMPT_MS, clock.monotonic_ms()))
    earlier = put_with_an_id(b"old")
    unread = earlier.payload(ATTEMPT_MS, clock.monotonic_ms())
    cluster.world.run(ATTEMPT_MS)
    for command in (earlier, later):
        assert command.accepts(answer(1, command.payload(ATTEMPT_MS, clock.monotonic_ms())))
    assert str(answer(0, unread)).startswith("LATE not done")
    assert cluster.values(3, b"k", r=3) == left


@pytest.mark.extended
@pytest.mark.integration
def test_deleted_keys_stay_deleted_when_a_paused_node_resumes(shared_cluster: RealCluster) -> None:
    async def main() -> None:
        async with quorate.aio.connect(",".join(shared_cluster.addresses), timeout_ms=PATIENT_TIMEOUT_MS) as db:
            bucket = db.bucket("b")

            async def each(call: Any, **named: Any) -> list[Any]:
                return await asyncio.gather(*(call(key, **named) for key in KEYS))

            await each(bucket.put, value=0)
            router = db._calls._session.router
            favourite = router.pick(tuple(router.nodes.values()))
            assert favourite is not None
            process = shared_cluster.node(shared_cluster.addresses.index(favourite.address) + 1)
            process.stop()
            try:
                await each(bucket.put, value=1)
                assert favourite.in_flight > 0, "it owes answers to attempts that were given up"
                await each(bucket.delete)
            finally:
                process.cont()
            with Link(favourite.address) as link:
                link.document("KV.STATUS")  # Wait until the node has read the requests from its pause.
            assert [found.value for found in await each(bucket.get, r=3)] == [None] * len(KEYS)

    asyncio.run(main())


# --- The retry of a write that succeeded is never reported as refused.


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("removal", ["DEL b:k", "KV.DEL b:k", "GETDEL b:k"])
def test_a_retry_of_a_deleted_write_succeeds_and_the_value_stays_deleted(conflicts: str, removal: str) -> None:
    cluster = outcome_cluster(4, conflicts)
    cluster.put(1, REPEATED_KEY, b"first", operation=7)
    execute(cluster, 1, removal)
    cluster.world.run(50)
    for node in cluster.nodes:
        assert kind_of(cluster.put(node, REPEATED_KEY, b"first", operation=7)) == "done"
        assert kind_of(cluster.put(node, REPEATED_KEY, b"other", operation=7)) == "caller"
    assert cluster.values(1, REPEATED_KEY) == []


@pytest.mark.parametrize("conflicts", KINDS)
def test_an_unmarked_retry_has_an_unknown_outcome_after_all_nodes_restart(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts)
    cluster.put(1, REPEATED_KEY, b"first", operation=7)
    execute(cluster, 1, "DEL b:k")
    for node in (1, 2, 3):
        stop_nodes(cluster, node)
        resume_nodes(cluster, node)
    assert kind_of(cluster.put(1, REPEATED_KEY, b"first", operation=7)) == "unknown"
    assert kind_of(cluster.put(1, REPEATED_KEY, b"first", operation=7, repeated=True)) == "done"
    assert cluster.values(1, REPEATED_KEY) == []


# --- A record has two attempts at one write when `conflicts` changes.


ORDERS = pytest.mark.parametrize("nodes", list(permutations((1, 2, 3))))


def three_isolated_nodes() -> MembershipCluster:
    cluster = converted_cluster()
    cluster.isolate(1)
    cluster.isolate(2)
    cluster.world.run(10)
    return cluster


def put_alone(cluster: MembershipCluster, node: int, value: bytes, **more: Any) -> None:
    assert isinstance(cluster.put(node, b"k", value, EMPTY_CONTEXT, w=1, **more), PutResult)
    cluster.world.run(10)


def heal(cluster: MembershipCluster) -> None:
    cluster.heal(introduced=True)
    cluster.world.run(3_000)


@each_single_value_kind
@ORDERS
def test_a_bucket_conversion_prefers_the_latest_value_to_a_late_retry(conflicts: str, nodes: tuple[int, ...]) -> None:
    cluster = three_isolated_nodes()
    put_alone(cluster, nodes[0], b"retried", operation=7)
    put_alone(cluster, nodes[1], b"latest")
    put_alone(cluster, nodes[2], b"retried", operation=7)
    heal(cluster)
    assert last_value(cluster, 1, b"k") == b"latest"
    convert_bucket(cluster, conflicts)
    assert cluster.values(1, b"k") == [b"latest"]


@each_single_value_kind
@ORDERS
def test_a_ttl_stays_removed_through_a_late_retry_and_a_bucket_conversion(
    conflicts: str, nodes: tuple[int, ...]
) -> None:
    cluster = converted_cluster()
    cluster.isolate(nodes[0])
    put_alone(cluster, nodes[1], b"v", operation=7, ttl_ms=20_000)
    cluster.call(lambda reply: cluster.nodes[nodes[1]].change_expiry(ExpiryRequest(b"b", b"k"), reply))
    put_alone(cluster, nodes[0], b"v", operation=7, ttl_ms=20_000)
    heal(cluster)
    convert_bucket(cluster, conflicts)
    cluster.world.run(20_000)
    assert cluster.values(1, b"k") == [b"v"]


def stored_record(cluster: MembershipCluster, node: int) -> Record:
    found = cluster.nodes[node].storage.records.read(stored_key(cluster, b"k"))
    return Record({}, []) if found is None else decode_record(found[2])


def delay_second_round(cluster: MembershipCluster, late: int) -> None:
    """Hold back the messages from which node `late` would learn of a concurrent write, or of the merged record."""

    def settles(message: PeerMessage) -> bool:
        """True if the message changes the record of node `late` without adding a version."""
        if not isinstance(message, Write):
            return False
        old, new = stored_record(cluster, late), decode_record(message.body)
        return new != old and new.clock == old.clock

    def is_delayed(sender: int, target: int, message: PeerMessage) -> bool:
        is_news = target == late and (isinstance(message, Conflict) or settles(message))
        return is_news or (sender == late and isinstance(message, HoldsAsk))

    cluster.holds = is_delayed


@each_single_value_kind
@ORDERS
@pytest.mark.parametrize("between", [False, True], ids=["alone", "beside another value"])
def test_a_retried_put_survives_a_concurrent_bucket_conversion(
    conflicts: str, nodes: tuple[int, ...], between: bool
) -> None:
    cluster, (first, late, other), replies = MembershipCluster(3), nodes, list[Any]()
    cluster.world.run(3_000)
    cluster.isolate(late)
    assert isinstance(cluster.put(first, b"k", b"v", operation=7), PutResult)
    cluster.world.run(10)
    if between:
        put_alone(cluster, other, b"other")
    for node in cluster.nodes.values():
        node.upkeep.handoff.wake = lambda home: None
    cluster.heal(introduced=True)
    delay_second_round(cluster, late)
    cluster.nodes[late].put(PutRequest(b"b", b"k", b"v", operation=7, timeout_ms=5_000), replies.append)
    begin_conversion(cluster, other, conflicts)
    cluster.world.run(100)
    before = stored_record(cluster, other)
    cluster.release_held()
    cluster.until_steady()
    assert isinstance(replies[0], PutResult)
    assert cluster.values(1, b"k") == [b"v"]
    # A replica may receive the second round only after it has switched to the new `conflicts` setting.
    assert sync(resolve_last_write_wins(before), stored_record(cluster, late)).siblings
