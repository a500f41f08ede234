"""A key that is given a Unix time expires exactly then, however long its write takes."""

import pytest

from quorate.data.ttls import TTL_MS_MAX
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.scenarios.isolated_sessions import CONFLICTS_NONE, Clients


@pytest.mark.sample(1)
@pytest.mark.parametrize("defaults", [CONFLICTS_NONE, BucketProperties()])
def test_an_absolute_expiry_is_stored_exactly(defaults: BucketProperties) -> None:
    clients = Clients(4, defaults)
    commands = [("SET", "k", "v"), ("SET", "k", "v", "GET"), ("GETEX", "k")]
    if defaults.uses_consensus:
        commands += [("SET", "k", "v", "XX"), ("SET", "k", "v", "IFEQ", "v"), ("SET", "k", "v", "IFEQ", "v", "GET")]
    expiry_s = clients.cluster.ports[1].wall_ms() // 1000 + 1000
    times = [("EXAT", expiry_s, 1000 * expiry_s), ("PXAT", 1000 * expiry_s + 7, 1000 * expiry_s + 7)]
    for client in map(clients.client, clients.servers):
        for command in commands:
            for option, amount, expiry_ms in times:
                client.call(*command, option, amount)
                assert client.call("PEXPIRETIME", "k") == expiry_ms, command
    client.call("SET", "k", "v", "PXAT", 1)
    assert client.call("EXISTS", "k") == 0


@pytest.mark.parametrize(
    "line",
    [
        "SET k v EX 4294967295",
        "SET k v PXAT 9000000000000000000",
        "SET k v GET EXAT 253402300799",
        "SETEX k 9999999999 v",
        "PSETEX k 9000000000000000 v",
        "EXPIRE k 9999999999",
        "PEXPIREAT k 9223372036854775807",
        "GETEX k EXAT 253402300799",
    ],
)
def test_a_ttl_of_centuries_is_capped_at_the_maximum(line):
    client = Clients(3).client()
    client.call("SET", "k", "v")
    assert client.call(*line.split()) in (b"OK", b"v", 1)
    assert TTL_MS_MAX - 1_000 < client.call("PTTL", "k") <= TTL_MS_MAX
