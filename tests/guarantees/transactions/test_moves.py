"""A move between two keys is atomic, or is refused and changes nothing."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import each_always_writable_kind

MOVES = ["RENAME {} {}", "RENAMENX {} {}", "SMOVE {} {} m"]
SCRIPT = "return(redis.call(unpack(ARGV)))"


@each_always_writable_kind
@pytest.mark.parametrize(("source", "target"), [("b:k", "b:new"), ("b:k", "c:new"), ("c:k", "b:new"), ("b:no", "b:k")])
def test_a_move_with_an_always_writable_key_is_refused_in_every_form(conflicts: str, source: str, target: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(1, "KV.BUCKET c conflicts=none; wait 1000; SADD b:k m; SADD c:k m")
    client = session_of(cluster, 2)
    for move in [one.format(source, target) for one in MOVES]:
        scripts = [f"EVAL {SCRIPT} {keys} {move}" for keys in (f"2 {source} {target}", f"1 {source}", "0")]
        for refusal in client.pipeline(move, *scripts):
            assert "b conflicts=none" in str(refusal), move
        assert str(client.multi([move])).startswith("EXECABORT"), move
    assert client.pipeline("EXISTS b:k c:k", "EXISTS b:new c:new") == [2, 0]


def test_an_always_writable_key_can_be_moved_onto_itself() -> None:
    cluster = RedisCluster()
    lines = ["SADD b:k m", "RENAME b:k b:k", "SMOVE b:k b:k m", "SMEMBERS b:k"]
    assert session_of(cluster, 1).pipeline(*lines) == [1, b"OK", 1, [b"m"]]


@pytest.mark.parametrize("move", MOVES)
def test_readers_find_a_moved_value_in_exactly_one_key(move: str) -> None:
    cluster = RedisCluster("conflicts=none")
    cluster.call(1, "SADD b:0 m")
    mover, reader = session_of(cluster, 1), session_of(cluster, 2)
    for delay_ms in range(8):
        keys = (f"b:{delay_ms}", f"b:{delay_ms + 1}")
        mover.send(move.format(*keys))
        cluster.world.run(delay_ms)
        assert reader.pipeline("EXISTS {} {}".format(*keys), "SUNION {} {}".format(*keys)) == [1, [b"m"]]
        assert mover.reply() in (b"OK", 1)


def test_a_list_cannot_be_copied_into_an_always_writable_bucket() -> None:
    cluster = RedisCluster("conflicts=none")
    assert str(cluster.call(1, "RPUSH b:k e; COPY b:k other:k")).startswith("ERR")
    assert cluster.call(1, "EXISTS other:k") == 0
