"""A key that is given a Unix time expires exactly then, however long its write takes."""

from __future__ import annotations

import pytest

from quorate.dynamo.ring.buckets import BucketProperties
from tests.unit.isolated_sessions import SERIALISED, Clients


@pytest.mark.sample(1)
@pytest.mark.parametrize("defaults", [SERIALISED, BucketProperties()])
def test_the_expiry_is_the_given_time(defaults: BucketProperties) -> None:
    clients = Clients(4, defaults)
    commands = [("SET", "k", "v"), ("SET", "k", "v", "GET"), ("GETEX", "k")]
    if defaults.serialised:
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
