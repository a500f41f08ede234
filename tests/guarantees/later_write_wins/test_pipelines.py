"""A connection's later write wins over its earlier one, and its commands on one `{tag}` take effect in order."""

from typing import Any

import pytest

from quorate.base.feature_level import LEVEL_0_17
from quorate.base.limits import CLOCK_SKEW_MAX_MS
from quorate.dynamo.quorum.messages import ForwardGet
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.redis_cluster import RedisCluster, tagged_cluster
from tests.support.protocols.cluster_client import ClusterClient, session_of
from tests.support.scenarios.commands import each_always_writable_kind

STEP_MS = 0.5


def on_tag(lines: str, number: object = "") -> list[str]:
    """Split commands, and replace `@` with a prefix that has the tag `{k}`."""
    return lines.replace("@", f"b:{{k}}{number}").split("; ")


def client_that_shares_tags(cluster: RedisCluster, node: int) -> ClusterClient:
    """Return a client whose next command on a tag does not run alone."""
    client = session_of(cluster, node)
    client.pipeline(*on_tag("SET @one 1; SET @other 1"))
    return client


@each_always_writable_kind
@pytest.mark.parametrize(
    "writes",
    [
        "MSET @a 1 @b 1; MSET @a 2 @b 2; MSET @a 3 @b 3",
        "SET @a 1; SET @b 1; SET @a 2; SET @b 2; SET @a 3",
        "MSET @a 1 @b 1; DEL @a @b; MULTI; SET @a 2; SET @b 2; EXEC; UNLINK @a; MSET @a 2 @b 2; SET @a 3",
    ],
)
@pytest.mark.every_case
@pytest.mark.cheap_cases
def test_a_pipelines_last_write_survives_its_earlier_ones_beside_other_writers(conflicts: str, writes: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    client = session_of(cluster, cluster.first)
    rivals = [session_of(cluster, node) for node in cluster.preference_list(b"{k}")[0] if node != cluster.first]
    for number in range(24):
        client.send(*on_tag(writes, number))
        for rival in rivals:
            cluster.world.at(number * STEP_MS, lambda one=rival, at=number: one.send(*on_tag("SET @a rival", at)))
        cluster.world.run(30)
        assert not any(isinstance(reply, Exception) for reply in client.wait_for_replies())
        assert client.pipeline(*on_tag("GET @a", number))[0] in (b"3", b"rival"), number


def watch(cluster: RedisCluster, writer: ClusterClient, reads: list[str], is_pipelined: bool) -> list[list[Any]]:
    """Begin `reads` at every node, again and again, until the writer has its replies. Returns what each pass found."""
    passes: list[tuple[ClusterClient, list[Any]]] = []
    while not writer.has_reply() or any(len(found) < len(reads) for _, found in passes):
        for node in () if writer.has_reply() else cluster.nodes:
            passes.append((session_of(cluster, node), []))
            passes[-1][0].send(*(reads if is_pipelined else reads[:1]))
        cluster.world.run(1)
        for reader, found in passes:
            arrived = reader.replies()
            found.extend(arrived)
            if arrived and not is_pipelined and len(found) < len(reads):
                reader.send(reads[len(found)])
    return [found for _, found in passes]


JOBS = [
    ("HSET @job a 1; EXPIRE @job 600; HSET @job b 1", "HLEN @job", 2),
    ("SET @job 0; SET @other 0; SET @job 1", "GET @job", b"1"),
    ("SET @job 0; MSET @job 1 @other 1", "GET @job", b"1"),
    ("SADD @job a; SET @other 0; SET @job 1", "GET @job", b"1"),
    ("INCR @job; MULTI; INCR @job; EXPIRE @job 600; EXEC", "GET @job", b"2"),
    ("SET @job 0; EXPIRE @job 600; DEL @job @other", "EXISTS @job", 0),
]
"""Commands that prepare a job, and a read with its reply once they have all run."""


@pytest.mark.parametrize(("writes", "read", "expected"), JOBS)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_a_reader_that_finds_a_pipelines_last_write_finds_all_earlier_ones_of_its_tag(
    conflicts: str, writes: str, read: str, expected: Any, is_pipelined: bool
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for node in (cluster.first, cluster.fallback):
        writer = client_that_shares_tags(cluster, node)
        writer.send(*on_tag(f"{writes}; SET @ready 1", node))
        passes = watch(cluster, writer, on_tag(f"GET @ready; {read}", node), is_pipelined)
        assert {found for ready, found in passes if ready} == {expected}


@pytest.mark.every_case
@pytest.mark.parametrize("as_redis", [False, True])
def test_a_pipelined_read_shows_no_older_state_than_the_one_before_it(as_redis: bool) -> None:
    cluster = RedisCluster("conflicts=lww", as_redis=as_redis)
    cluster.follow_tag()
    reader = client_that_shares_tags(cluster, cluster.fallback)
    cluster.holds = lambda sender, target, message: (
        getattr(getattr(message, "request", None), "key", b"") == b"{k}ready"
    )
    reader.send(*on_tag("GET @ready; GET @job"))
    cluster.world.run(10)
    cluster.call(cluster.first, "; ".join(on_tag("SET @job 1; SET @ready 1")))
    cluster.release_held()
    assert reader.wait_for_replies() == [b"1", b"1"]


def test_a_set_waits_for_the_one_before_it_if_that_is_delayed_on_its_way() -> None:
    cluster = tagged_cluster()
    writer = client_that_shares_tags(cluster, cluster.fallback)
    cluster.holds = lambda sender, target, message: isinstance(message, ForwardPut) and message.request.key == b"{k}0"
    writer.send(*[f"SET b:{{k}}{number} 1" for number in range(20)])
    cluster.world.run(20)
    assert cluster.call(cluster.second, "KEYS b:{k}[0-9]*") == []
    cluster.release_held()
    assert writer.wait_for_replies() == [b"OK"] * 20
    assert len(cluster.call(cluster.second, "KEYS b:{k}[0-9]*")) == 20


@pytest.mark.every_case
@pytest.mark.parametrize("after_ms", [0, 1.5, 2.5])
def test_forwarded_sets_of_one_tag_are_repeated_in_order_if_their_coordinator_dies(after_ms: float) -> None:
    cluster = tagged_cluster()
    writer = client_that_shares_tags(cluster, cluster.fallback)
    cluster.sent.clear()
    writer.send(*[f"SET b:{{k}}{name} {number}" for number in range(5) for name in "ab"])
    (coordinator,) = {target for _, target, message in cluster.sent if isinstance(message, ForwardPut)}
    cluster.world.run(after_ms)
    cluster.kill(coordinator)
    reader = session_of(cluster, cluster.fallback)
    while not writer.has_reply():
        later, earlier = (int(reader.call("GET", f"b:{{k}}{name}") or -1) for name in "ba")
        assert earlier >= later
    assert writer.wait_for_replies() == [b"OK"] * 10
    assert reader.pipeline(*on_tag("GET @a; GET @b")) == [b"4", b"4"]


def test_sets_of_one_tag_wait_for_each_other_if_a_read_can_miss_two_replicas() -> None:
    cluster = RedisCluster("n=5", size=5)
    writer = client_that_shares_tags(cluster, 1)
    cluster.link_ms |= {(1, node): 20 for node in (3, 4, 5)}
    writer.send(*on_tag("SET @job 1; SET @ready 1"))
    cluster.world.run(5)
    assert cluster.call(2, "GET b:{k}ready") is None
    assert writer.wait_for_replies() == [b"OK"] * 2


def test_no_run_is_forwarded_before_the_level_is_raised() -> None:
    cluster = RedisCluster(level=LEVEL_0_17)
    cluster.follow_tag()
    writer = client_that_shares_tags(cluster, cluster.fallback)
    assert writer.pipeline(*on_tag("SET @a 1; SET @b 1; SET @a 2; GET @a")) == [b"OK"] * 3 + [b"2"]
    assert {message.request.place for _, _, message in cluster.sent if isinstance(message, ForwardPut)} == {None}


def reads_key(message: Any, key: bytes) -> bool:
    """True if `message` forwards a client's read of `key`."""
    return isinstance(message, ForwardGet) and message.request.key == key


SEVERAL_KEYS = [
    ("SET @job 0", "SET @job 1; SET @ready 1", "MGET @ready @job", [b"1", b"1"]),
    ("SET @job 0", "SET @job 1; SET @ready 1", "MGET @job b:untagged @ready", [b"1", None, b"1"]),
    ("SET @job 0", "DEL @job; MSET @ready 1 @other 1", "MGET @other @job @ready", [b"1", None, b"1"]),
    ("INCR @job; INCR @ready", "INCR @job; INCR @ready", "MGET @ready @job", [b"2", b"2"]),
    ("SET @job 0; SET @ready 0", "SET @job 1; DEL @ready", "MGET @ready @job", [None, b"1"]),
    ("PING", "HSET @job a 1; SET @ready 1", "EXISTS @ready @job", 2),
    ("SET @job a", "SET @job ab; SET @ready ab", "LCS @job @ready", b"ab"),
    ("SADD @job a; SADD @ready b c", "SREM @job a; SREM @ready b", "SUNION @ready @job", [b"c"]),
    ("SADD @job a", "SREM @job a; SADD @ready a", "SINTER @job @ready", []),
    ("PING", "SADD @job a; SADD @ready a", "SDIFFSTORE @result @ready @job", 0),
    ("PING", "ZADD @job 1 a; ZADD @ready 2 b", "ZUNION 2 @ready @job", [b"a", b"b"]),
    ("PING", "PFADD @job a; PFADD @ready b", "PFCOUNT @ready @job", 2),
]
"""Earlier writes, a pipeline that writes `job` and then `ready`, and a read of both with its reply afterwards."""


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.every_case
@pytest.mark.cheap_cases
def test_a_read_of_several_keys_shows_no_later_write_of_a_tag_without_an_earlier_one(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for number, (before, *_) in enumerate(SEVERAL_KEYS):
        session_of(cluster, cluster.first).pipeline(*on_tag(before, number))
    cluster.world.run(CLOCK_SKEW_MAX_MS + 1_000)
    for number, (_, writes, read, expected) in enumerate(SEVERAL_KEYS):
        reader = session_of(cluster, cluster.fallback)
        cluster.holds = lambda sender, target, message, key=b"{k}%dready" % number: reads_key(message, key)
        reader.send(*on_tag(read, number))
        cluster.world.run(10)
        session_of(cluster, cluster.first).pipeline(*on_tag(writes, number))
        cluster.release_held()
        assert reader.wait_for_replies() == [expected], read


def test_an_mget_keeps_the_order_of_a_tag_across_both_kinds_of_bucket() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "KV.BUCKET c conflicts=none; wait 3000; SET c:{k}job 0")
    reader = session_of(cluster, cluster.fallback)
    cluster.holds = lambda sender, target, message: reads_key(message, b"{k}ready")
    reader.send("MGET b:{k}ready c:{k}job")
    cluster.world.run(10)
    session_of(cluster, cluster.first).pipeline("SET c:{k}job 1", "SET b:{k}ready 1")
    cluster.release_held()
    assert reader.wait_for_replies() == [[b"1", b"1"]]


def count_forwarded_reads(cluster: RedisCluster, read: str) -> int:
    cluster.sent.clear()
    assert isinstance(cluster.call(cluster.fallback, *on_tag(read)), list)
    return sum(isinstance(message, ForwardGet) for _, _, message in cluster.sent)


def test_an_mget_reads_a_key_again_only_beside_a_recent_write_of_its_tag() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "; ".join(on_tag("SET @old 1; SET @older 1; wait 61000; SET @new 1; MSET @a 1 @b 1")))
    assert count_forwarded_reads(cluster, "MGET @old @older @absent") == 3
    assert count_forwarded_reads(cluster, "MGET @a @b") == 2
    assert count_forwarded_reads(cluster, "MGET @old @new") == 3
    cluster.call(cluster.first, "SET b:one 1; SET b:{other}one 1")
    cluster.sent.clear()
    cluster.call(cluster.fallback, "MGET b:one b:{other}one b:{k}old")
    assert sum(reads_key(message, b"{k}old") for _, _, message in cluster.sent) == 1


def read_during(writes: str, every_ms: int) -> Any:
    """Return the reply to an MGET, while a client keeps sending the pipeline `writes`."""
    cluster = tagged_cluster()
    cluster.delay_ms[cluster.fallback] = 4 * every_ms
    reader, writer = session_of(cluster, cluster.fallback), session_of(cluster, cluster.first)
    for number in range(5_000 // every_ms):
        writer.send(*on_tag(writes.replace("%", str(number))))
        cluster.world.run(every_ms)
        if number == 3:
            reader.send(*on_tag("MGET @a @b"))
        elif reader.has_reply():
            return reader.replies()[0]
    raise AssertionError("no reply")


def test_an_mget_answers_while_one_key_of_its_tag_keeps_changing() -> None:
    assert isinstance(read_during("SET @a %", 5), list)


@pytest.mark.extended
def test_an_mget_of_busy_counters_keeps_the_order_of_their_tag() -> None:
    earlier, later = map(int, read_during("INCR @a; INCR @b", 5))
    assert earlier >= later


@pytest.mark.extended
def test_an_mget_fails_if_it_cannot_check_the_order_of_its_tag() -> None:
    assert str(read_during("SET @a %; SET @b %", 10)).startswith("UNAVAILABLE")
