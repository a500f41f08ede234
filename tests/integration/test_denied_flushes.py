"""A denial of flushes holds on every route, and a user without rights learns no names from the metrics."""

import urllib.request

import pytest
import redis
from botocore.exceptions import ClientError

from tests.support.processes.boto_clients import BOTO_SESSION, connection_options

pytestmark = pytest.mark.integration


def test_a_user_can_lose_the_right_to_flush_and_then_all_others(make_cluster):
    cluster = make_cluster(1, password="open sesame now", patient=True)

    def admin(*arguments):
        return cluster.output(*arguments, "--password", "open sesame now").decode().strip()

    def metrics(user, password):
        url = f"http://{cluster.members[0].http_address}/metrics"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {user}:{password}"})
        with urllib.request.urlopen(request) as response:
            return response.read()

    admin("bucket", "set", "payroll", "conflicts=none")
    password = admin("user", "set", "app", "--write", "*")
    with redis.Redis("127.0.0.1", cluster.port(), username="app", password=password) as client:
        client.set("payroll:k", 1)
        digest = client.script_load("return redis.call('flushall')")
        admin("user", "set", "app", "--no-flush")
        for command in ("FLUSHALL", "flushdb async", "script flush", "FUNCTION FLUSH", "FUNCTION RESTORE x flush"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*command.split())
        with pytest.raises(redis.ResponseError):
            client.evalsha(digest, 1, "payroll:k")
        with pytest.raises(redis.ResponseError):
            client.pipeline().script_flush().execute()
        assert (client.incr("payroll:k"), client.script_exists(digest)) == (2, [True])

    key = [line.partition("=")[2] for line in admin("user", "access-key", "app").splitlines()]
    table = BOTO_SESSION.resource("dynamodb", **connection_options(cluster, 1, *key)).create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    with pytest.raises(ClientError, match="AccessDenied"):
        table.delete()
    admin("user", "set", "app", "--flush")
    table.delete()

    admin("user", "set", "app", "--write", "")
    assert b"payroll" in metrics("prometheus", admin("user", "set", "prometheus"))
    assert b"payroll" not in metrics("app", password)
