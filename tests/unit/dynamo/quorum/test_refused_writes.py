"""A write that is refused for the key's type or value was never stored, although its coordinator had missed writes."""

import pytest

from quorate.dynamo.quorum.messages import HintedWrite, Read, Write
from quorate.values.crdt.messages import PartialWrite
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.planted_bugs import caught

pytestmark = pytest.mark.cheap_cases

# Each case lists what the coordinator holds, the write that it misses, and the command that must fail.
REFUSED_WRITE_CASES = [
    ("EXISTS b:k", "KV.PUT b:k text TYPE text/plain", "HSET b:k a 1"),
    ("SET b:k 5", "KV.PUT b:k text TYPE text/plain", "INCR b:k"),
    ("INCRBY b:k 5", "KV.PUT b:k text TYPE text/plain", "INCR b:k"),
    ("HINCRBY b:k a 5", "KV.PUT b:k text TYPE text/plain", "HINCRBY b:k a 1"),
    ("SADD b:k a", "KV.PUT b:k text TYPE text/plain", "SADD b:k b"),
    ("PFADD b:k a", "KV.PUT b:k text TYPE text/plain", "PFADD b:k b"),
]


def sent_by_first(cluster: RedisCluster, *kinds: type) -> int:
    return sum(sender == cluster.first and isinstance(message, kinds) for sender, _, message in cluster.sent)


def assert_refused_and_not_stored(cluster: RedisCluster, line: str) -> None:
    cluster.sent.clear()
    assert str(cluster.call(cluster.first, line)).startswith(("WRONGTYPE", "ERR"))
    for _, _, message in cluster.sent:
        assert not isinstance(message, PartialWrite)
        assert not isinstance(message, Write | HintedWrite) or b"text" in message.body
    assert cluster.counter("cell_writes_in_two_rounds") == 0
    assert cluster.call(cluster.second, "GET b:k") == b"text"


@pytest.mark.sample(2)
@pytest.mark.parametrize(("before", "missed", "line"), REFUSED_WRITE_CASES)
def test_a_coordinator_that_was_cut_off_reads_before_it_writes(before: str, missed: str, line: str) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, before)
    cluster.part(cluster.first)
    cluster.call(cluster.second, missed)
    cluster.heal(introduced=True)
    assert_refused_and_not_stored(cluster, line)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("before", "missed", "line"), REFUSED_WRITE_CASES)
def test_a_coordinator_refuses_a_command_that_is_invalid_because_of_a_write_that_it_missed(
    before: str, missed: str, line: str
) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, f"{before}; wait 50; PING")
    cluster.delay_ms[cluster.first] = 8
    cluster.call(cluster.second, missed)
    cluster.delay_ms.clear()
    assert_refused_and_not_stored(cluster, line)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("before", "missed", "line"), REFUSED_WRITE_CASES[2:])
def test_a_stored_write_that_proves_invalid_has_an_unknown_outcome(before: str, missed: str, line: str) -> None:
    cluster = RedisCluster("strict=true")
    cluster.call(cluster.first, f"{before}; wait 50; PING")
    cluster.muted.add(cluster.first)  # Its messages are lost, and no connection breaks.
    assert not isinstance(cluster.call(cluster.second, missed), Exception)
    cluster.muted.clear()
    assert str(cluster.call(cluster.first, line)).startswith("UNKNOWN")
    assert cluster.call(cluster.second, "GET b:k") == b"text"


def test_an_increment_adds_to_a_put_that_its_coordinator_missed() -> None:
    cluster = RedisCluster("strict=true")
    cluster.call(cluster.first, "INCRBY b:k 5; wait 50; PING")
    cluster.muted.add(cluster.first)
    assert cluster.call(cluster.second, "KV.PUT b:k 100 TYPE text/plain; GET b:k") == b"100"
    cluster.muted.clear()
    assert cluster.call(cluster.first, "INCR b:k") == 101
    assert cluster.counter("cell_writes_in_two_rounds") == 1


@pytest.mark.sources
def test_the_tests_catch_a_replica_that_does_not_report_a_missed_put() -> None:
    with caught("what-a-coordinator-has-missed-is-not-reported"):
        test_an_increment_adds_to_a_put_that_its_coordinator_missed()


@pytest.mark.sources
def test_the_tests_catch_a_two_round_write_that_keeps_its_first_reply() -> None:
    with caught("a-second-round-keeps-the-first-reply"):
        test_an_increment_adds_to_a_put_that_its_coordinator_missed()


def test_a_write_of_the_wrong_type_does_not_renew_the_bucket_ttl() -> None:
    cluster = RedisCluster("strict=true", "ttl=100")
    cluster.call(cluster.first, "SADD b:k a; wait 50; PING")
    cluster.muted.add(cluster.first)
    expires = cluster.call(cluster.second, "KV.PUT b:k text TYPE text/plain; PEXPIRETIME b:k")
    cluster.muted.clear()
    assert str(cluster.call(cluster.first, "SADD b:k b")).startswith("UNKNOWN")
    assert cluster.call(cluster.second, "wait 1000; PEXPIRETIME b:k") == expires


@pytest.mark.sample(2)
@pytest.mark.parametrize("line", ["INCR b:k", "HINCRBY b:k a 1", "HSET b:k a 1", "SADD b:k a", "ZINCRBY b:k 1 a"])
@pytest.mark.parametrize("a_node_is_down", [False, True])
def test_repeated_writes_of_a_key_at_one_coordinator_need_no_read_from_peers(line: str, a_node_is_down: bool) -> None:
    cluster = RedisCluster()
    if a_node_is_down:
        cluster.kill(cluster.second)
    cluster.call(cluster.first, f"wait 10; {line}")
    cluster.sent.clear()
    assert not isinstance(cluster.call(cluster.first, f"{line}; {line}"), Exception)
    assert sent_by_first(cluster, Write) and not sent_by_first(cluster, Read)
