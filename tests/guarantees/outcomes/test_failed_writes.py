"""A write is done, not done or unknown, and each of these answers is true."""

from functools import partial

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.data.session import Session as DataSession
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.calls.reports import LocateKey
from quorate.interface.store import ExpiryRequest
from quorate.node.consistent.groups.path import change_consensus_expiry
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from quorate.values.write_encoding import flatten
from tests.support.clusters.redis_cluster import RedisCluster, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session, command
from tests.support.scenarios.planted_bugs import caught

# --- After "not done" the value exists nowhere. If it may exist, the outcome is unknown. Compare scylladb#7258,
# PR25602.


def _heal_and_read(cluster: SmallCluster, key: bytes) -> list[bytes]:
    cluster.muted = set()
    cluster.heal()
    for number in cluster.nodes:
        if not cluster.ports[number].alive:
            cluster.join(number)
    cluster.world.run(3_000)
    return cluster.values(2, key, r=3)


@pytest.mark.extended
@pytest.mark.every_case
@pytest.mark.parametrize(
    ("states", "options", "kind", "left"),
    [
        # The state of each node of the preference list. The first one coordinates.
        ("up cut cut", {}, "unavailable", []),
        ("up cut cut cut cut", {"w": 2}, "unavailable", []),
        ("up dead dead up up", {"strict": True}, "unavailable", []),
        ("up silent silent", {}, "unknown", [b"v"]),
        ("up dead dead up silent", {"w": 3}, "unknown", [b"v"]),
    ],
)
def test_a_failed_put_reports_unknown_if_it_was_stored_and_unavailable_if_it_was_not(
    states: str, options, kind: str, left
) -> None:
    cluster = SmallCluster(size=len(states.split()))
    write_replicas, fallbacks = cluster.preference_list(b"k")
    faults = {
        "up": lambda _: None,
        "cut": partial(cluster.cut, write_replicas[0]),
        "dead": cluster.kill,
        "silent": cluster.muted.add,
    }
    for node, state in zip(write_replicas + fallbacks, states.split(), strict=True):
        faults[state](node)
    result = cluster.put(write_replicas[0], b"k", b"v", **options)
    assert isinstance(result, Failure) and result.kind == kind
    assert {f"n{node}" for node in cluster.muted} <= set(result.missing)
    assert left or cluster.hints() == {}
    assert _heal_and_read(cluster, b"k") == left


@pytest.mark.every_case
@pytest.mark.parametrize("is_fallback", [False, True])
def test_a_put_has_an_unknown_outcome_if_the_coordinators_disk_fails(is_fallback: bool) -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for home in write_replicas if is_fallback else ():
        cluster.kill(home)
    coordinator, w = (fallbacks[0], 1) if is_fallback else (write_replicas[0], 2)
    cluster.engines[coordinator].failure = StorageError("Input/output error")
    result = cluster.put(coordinator, b"k", b"v", w=w)
    assert isinstance(result, Failure) and result.kind == "unknown"
    assert cluster.nodes[coordinator].load.in_flight == 0


@pytest.mark.parametrize("operation", [0, 5])
def test_a_lost_forwarded_put_has_an_unknown_outcome_unless_it_can_be_retried(operation: int) -> None:
    cluster = SmallCluster(size=5)
    where = cluster.call(lambda reply: cluster.nodes[1].admin.call(LocateKey(b"k", b"b"), reply)).document
    replicas = [int(name[1:]) for name in where["preference_list"]]
    outsider = next(number for number in cluster.nodes if number not in replicas)
    cluster.muted = {replicas[0], replicas[1]}
    result = cluster.put(outsider, b"k", b"v", operation=operation, w=1)
    if isinstance(result, Failure):
        assert result.kind == "unknown"
        assert operation == 0
    else:
        assert isinstance(result, PutResult)
        assert len(_heal_and_read(cluster, b"k")) == 1


def test_a_forwarded_write_that_arrives_twice_is_applied_once() -> None:
    """The first copy is refused because too few replicas are reachable, and the forwarding node passes that on. The
    second copy arrives when they are reachable. Applying it would make the refusal false."""
    cluster = SmallCluster(size=5)
    replicas, (outsider, _) = cluster.preference_list(b"k")
    for other in replicas[1:]:
        cluster.cut(replicas[0], other)
    forward = ForwardPut(9, 1_000, 1, flatten(PutRequest(b"b", b"k", b"v", w=3, strict=True, operation=7)))
    cluster.sent.clear()
    cluster.nodes[replicas[0]].on_message(outsider, forward, 0.0)
    cluster.world.run(10)
    answers = [message for _, _, message in cluster.sent if isinstance(message, ForwardReply)]
    assert [answer.result.kind for answer in answers if isinstance(answer.result, Failure)] == ["unavailable"]
    cluster.heal()
    cluster.world.run(10)  # Let the nodes exchange introductions.
    cluster.nodes[replicas[0]].on_message(outsider, forward, 0.0)
    assert _heal_and_read(cluster, b"k") == []


@pytest.mark.sources
def test_the_tests_catch_a_forwarded_write_that_is_applied_twice() -> None:
    with caught("a-forward-that-comes-twice-is-done-twice"):
        test_a_forwarded_write_that_arrives_twice_is_applied_once()


# --- A put has an unknown outcome if no reachable replica has the value that it must replace.


KEY = b"k"


def cluster_with_one_copy_left() -> tuple[SmallCluster, list[int], list[int]]:
    """Store a value on the first two replicas of a strict bucket while the third is down, then wipe the first. Returns
    the cluster, the replicas and the other nodes."""
    cluster = SmallCluster(5, anti_entropy=True)
    set_bucket(cluster, b"b", strict="true")
    replicas, others = cluster.preference_list(KEY)
    first, _, third = replicas
    cluster.kill(third)
    assert isinstance(cluster.put(first, KEY, b"first"), PutResult)
    cluster.world.run(20)
    cluster.wipe(first)
    return cluster, replicas, others


def set_bucket(cluster: SmallCluster, bucket: bytes, **changes: str) -> None:
    node = next(number for number, ports in cluster.ports.items() if ports.alive)
    cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(bucket, changes, reply))
    cluster.world.run(300)


@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("raised_to", ["4", "5"])
def test_a_put_has_an_unknown_outcome_if_only_bootstrapping_replicas_acknowledge_it(
    raised_to: str, delete: bool
) -> None:
    cluster, (first, second, third), others = cluster_with_one_copy_left()
    cluster.kill(second)
    cluster.join(third)
    cluster.join(first)
    cluster.world.run(2_000)
    cluster.nodes[others[0]].admin.set_bucket(b"b", {"n": raised_to}, lambda result: None)
    cluster.world.run(2_000)
    request = PutRequest(b"b", KEY, b"" if delete else b"second", delete=delete)
    result = cluster.call(lambda reply: cluster.nodes[third].put(request, reply))
    assert isinstance(result, Failure) and result.kind == "unknown"


@pytest.mark.extended
@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("quarter_ms", range(0, 40, 2))
def test_a_put_acknowledged_during_a_ring_change_survives_a_bootstrap(delete: bool, quarter_ms: int) -> None:
    """The ring may change at any moment of the put."""
    cluster, (first, second, third), others = cluster_with_one_copy_left()
    cluster.delay_ms[second] = 400
    cluster.join(third)
    cluster.join(first)
    cluster.world.run(30)
    cluster.nodes[others[1]].admin.set_bucket(b"other", {"ttl": "5"}, lambda result: None)
    cluster.world.run(quarter_ms / 4)
    results: list[PutResult | Failure] = []
    request = PutRequest(b"b", KEY, b"" if delete else b"second", delete=delete)
    cluster.nodes[others[0]].put(request, results.append)
    while not results:
        cluster.world.run(1)
    cluster.delay_ms.clear()
    cluster.world.run(60_000)
    left = [] if delete else [b"second"]
    if isinstance(results[0], PutResult):
        assert cluster.values(first, KEY, 3) == left, f"acknowledged, {quarter_ms / 4} ms after the change"


# --- A command that runs during a change of `conflicts` fails without effect, and can be retried.


@pytest.mark.sources
@pytest.mark.parametrize("line", ["APPEND b:k 2", "SET b:k 2 KEEPTTL"])
def test_an_edit_during_a_bucket_conversion_is_unavailable_and_changes_nothing(
    line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SET b:k 1")
    # Make the command act as if the bucket still had `conflicts=none`, as it did when the command began.
    monkeypatch.setattr(DataSession, "is_consensus_key", lambda self, key: True)
    monkeypatch.setattr(DataSession, "spans", lambda self, keys: True)
    for node in (cluster.first, cluster.fallback):
        assert str(cluster.call(node, line)).startswith("UNAVAILABLE")
    assert cluster.call(cluster.first, "GET b:k") == b"1"


@pytest.mark.every_case
@pytest.mark.parametrize("creation", ["SET b:k v", "SADD b:k a", "PING"])
@pytest.mark.parametrize("origin", ["first", "fallback"])
def test_an_expire_during_a_bucket_conversion_is_unavailable_and_changes_nothing(creation: str, origin: str) -> None:
    cluster, replies = tagged_cluster(), []
    node = getattr(cluster, origin)
    before = cluster.call(node, f"{creation}; TTL b:k")
    request = ExpiryRequest(b"b", b"k", cluster.ports[node].wall_ms() + 100_000)
    change_consensus_expiry(cluster.nodes[node].router.put, request, replies.append)
    cluster.world.run(1_000)
    assert [one.kind for one in replies] == ["unavailable"]
    assert cluster.call(node, "TTL b:k") == before


# --- Commands that depend on a refused one are not executed.


def send_pipeline(session: Session, *commands: tuple[str, ...]) -> list[str]:
    """Send all commands in one write, and return their replies."""
    session.transport.written.clear()
    session.receive(b"".join(command(*one) for one in commands))
    return [reply.decode() if isinstance(reply, bytes) else str(reply) for reply in session.replies()]


def test_no_command_of_a_refused_transaction_is_executed() -> None:
    session = Session()
    session.call("SET", "k", "old")
    multi, *_, done = send_pipeline(session, ("MULTI", "now"), ("SET", "k", "new"), ("DEL", "k"), ("EXEC",))
    assert multi.startswith("ERR MULTI was refused: it takes no arguments")
    assert done.startswith("EXECABORT ")
    assert session.call("GET", "k") == b"old"


@pytest.mark.every_case
@pytest.mark.parametrize("end", ["DISCARD", "RESET"])
def test_discard_and_reset_end_a_refused_transaction(end: str) -> None:
    session = Session()
    *_, ended, put = send_pipeline(session, ("multi", "x"), ("SET", "k", "v"), (end,), ("SET", "other", "v"))
    assert (ended, put) == ({"DISCARD": "OK", "RESET": "RESET"}[end], "OK")
    assert session.call("GET", "k") is None
    assert session.error("EXEC") == "ERR EXEC without MULTI", "there is nothing to end any more"


def test_commands_after_a_refused_select_do_not_run_in_the_old_database() -> None:
    session = Session()
    replies = send_pipeline(session, ("SELECT", "16"), ("SET", "k", "v"), ("SELECT", "0"), ("GET", "k"))
    assert replies[0].startswith("ERR DB index is out of range")
    assert replies[1].startswith("ERR 'SET' was not executed")
    assert replies[2:] == ["OK", "None"]


def test_a_command_sent_after_client_reply_off_runs_and_gets_no_reply() -> None:
    session = Session()
    replies = send_pipeline(session, ("CLIENT", "REPLY", "OFF"), ("SET", "k", "v"), ("CLIENT", "REPLY", "ON"))
    assert replies == ["OK"] and len(session.store.requests) == 1


@pytest.mark.slow
def test_a_client_can_authenticate_after_a_refused_multi() -> None:
    session = Session(password="secret")
    replies = send_pipeline(session, ("MULTI",), ("AUTH", "secret"), ("GET", "k"))
    assert replies[1:] == ["OK", "None"]


# --- Deadlines follow the monotonic clock. Compare voldemort#139.


HOUR_MS = 3_600_000


@pytest.mark.every_case
@pytest.mark.parametrize("jump_ms", [HOUR_MS, -HOUR_MS])
def test_a_wall_clock_jump_does_not_change_when_timeouts_fire(jump_ms: int) -> None:
    cluster = SmallCluster()
    cluster.muted = {2, 3}
    replies: list[GetResult | PutResult | Failure] = []
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"v", timeout_ms=1_000), replies.append)
    cluster.nodes[1].get(GetRequest(b"b", b"other"), replies.append)
    cluster.world.run(100)
    cluster.ports[1].skew_ms = jump_ms
    cluster.world.run(850)
    assert not replies
    cluster.world.run(100)
    kinds = [reply.kind for reply in replies if isinstance(reply, Failure)]
    assert sorted(kinds) == ["unavailable", "unknown"]


def test_a_command_that_has_written_only_some_of_its_keys_ends_as_unknown() -> None:
    cluster = RedisCluster("strict=true", "w=3", size=3)
    cluster.part(3)
    reply = cluster.call(1, "MSET other:k v b:k v")
    assert cluster.call(1, "MGET other:k b:k") == [b"v", None]
    assert str(reply).startswith("UNKNOWN")


@pytest.mark.sources
def test_the_tests_catch_a_partial_command_that_reports_not_done() -> None:
    with caught("a-partial-command-is-not-done"):
        test_a_command_that_has_written_only_some_of_its_keys_ends_as_unknown()
