"""Each rule of a bucket holds on each route that a write can take, and a refused write changes no other key."""

import pytest

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.node.common.writes.write_gate import WriteGate
from quorate.values.request_parts import data_write_of
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

pytestmark = pytest.mark.extended

SCRIPT = "redis.call('SET',KEYS[1],'new')redis.call('SET',KEYS[2],'new')"
# Bucket `b` has the rule, and `a` has none.
STORING_ROUTES = {
    "put": "SET b:k new",
    "native put": "KV.PUT b:k new",
    "pipeline": "GET a:k; SET b:n new; SET b:k new",
    "several keys": "MSET a:k new b:k new",
    "copy": "COPY a:source b:n",
}
ELEMENT_ROUTES = {"collection": "SADD b:set z", "counter": "INCR b:n"}
TRANSACTION_ROUTES = {
    "condition": "SET b:n new NX",
    "move": "RENAME a:source b:n",
    "multi": "MULTI; SET a:k new; SET b:k new; EXEC",
    "watch": "WATCH a:k; MULTI; SET a:k new; SET b:k new; EXEC",
    "script": f"EVAL {SCRIPT} 2 a:k b:k",
    "undeclared key": f"EVAL {SCRIPT.replace('KEYS[2]', 'ARGV[1]')} 1 a:k b:k",
    "script that leaders decline": f"EVAL {SCRIPT}redis.call('PUBLISH','c','') 2 a:k b:k",
}
SHRINKING_ROUTES = {"ttl": "EXPIRE b:k 900", "pop": "SPOP b:set", "deletes": "DEL a:k b:k", "delete": "DEL b:set"}
CONTENTS = ("MGET a:k a:source b:k b:n", "SCARD b:set", "TTL b:k")


def hold_writes(cluster, monkeypatch):
    for node in cluster.nodes.values():
        node.router.write_holds.hold(b"b", 3_600_000)


def add_rule_to_gate(cluster, monkeypatch):
    """A rule that only the gate knows must hold everywhere too."""
    genuine = WriteGate.refusal

    def refusal(gate, bucket, stored, request, checks_quota):
        if bucket_name(stored) == b"b" and "new" in repr(data_write_of(request)):
            return Failure("caller", "forbidden value")
        return genuine(gate, bucket, stored, request, checks_quota)

    monkeypatch.setattr(WriteGate, "refusal", refusal)


def set_property(text):
    return lambda cluster, monkeypatch: cluster.call(1, f"KV.BUCKET b {text}; wait 1500; PING")


RULES = [
    pytest.param(set_property("read_only=true"), "read-only", {}, id="read_only"),
    pytest.param(hold_writes, "another region", {}, id="hold"),
    pytest.param(set_property("max_size=1KB"), "OOM", SHRINKING_ROUTES, id="max_size"),
    pytest.param(add_rule_to_gate, "forbidden", ELEMENT_ROUTES | SHRINKING_ROUTES, id="new", marks=pytest.mark.sources),
]


@pytest.mark.parametrize(("impose", "error", "allowed"), RULES)
@pytest.mark.parametrize(
    ("conflicts", "size", "as_redis"),
    [("siblings", 4, False), ("lww", 3, False), ("none", 3, False), ("none", 3, True), ("none", 5, True)],
)
def test_a_rule_holds_on_every_route(impose, error, allowed, conflicts, size, as_redis, monkeypatch):
    cluster = RedisCluster(f"conflicts={conflicts}", size=size)
    servers = [server_of(cluster, node) for node in cluster.nodes]
    for server in servers:
        server.configured_as_redis = as_redis
    clients = [ClusterClient(cluster, server) for server in servers]
    clients[0].pipeline(f"KV.BUCKET a conflicts={conflicts}")
    clients[0].pipeline(f"MSET a:k old a:source new b:k o b:big {'x' * 2_000}", "SADD b:set x y")
    before = clients[0].pipeline(*CONTENTS)
    impose(cluster, monkeypatch)

    routes = STORING_ROUTES | ELEMENT_ROUTES | SHRINKING_ROUTES | (TRANSACTION_ROUTES if conflicts == "none" else {})
    for name in [name for name in routes if name not in allowed]:
        for client in clients:
            assert error in str(client.pipeline(*routes[name].split("; "))), name
        assert clients[0].pipeline(*CONTENTS) == before, name
    for name, line in allowed.items():
        assert not isinstance(clients[0].pipeline(line)[0], Exception), name
