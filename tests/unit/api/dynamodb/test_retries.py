"""A write that its client repeats counts once."""

from __future__ import annotations

import json

import pytest

from quorate.api.dynamodb import retries, service
from quorate.api.dynamodb.call import Call
from quorate.api.dynamodb.retries import Retries
from quorate.core import steps
from quorate.data.session import Session
from tests.unit.table_cluster import TABLE, TableCluster, item, values


class Client:
    """Adds 1 to items, through the first node."""

    def __init__(self, cluster: TableCluster) -> None:
        self.cluster, self.retries = cluster, Retries()
        cluster.create()

    def send(self, invocation: str, attempt: int, key: str = "a", user: str = "") -> list[service.Reply]:
        target, (database, catalog) = "DynamoDB_20120810.UpdateItem", self.cluster.parts(1)
        headers = {"X-Amz-Target": target, "amz-sdk-invocation-id": invocation, "amz-sdk-request": f"attempt={attempt}"}
        request = {"TableName": TABLE, "Key": item(pk=key), "UpdateExpression": "ADD n :n", **values(n=1)}
        body, call = json.dumps(request).encode(), Call(Session(database), catalog)
        replies: list[service.Reply] = []
        steps.run(self.retries.once(user, headers, body, lambda: service.respond(call, target, body)), replies.append)
        return replies

    def ask(self, invocation: str, attempt: int, key: str = "a", user: str = "") -> int:
        replies = self.send(invocation, attempt, key, user)
        self.cluster.until(lambda: replies)
        return replies[0].status

    def count(self, key: str = "a") -> int:
        return int(self.cluster.ask("GetItem", Key=item(pk=key))["Item"]["n"]["N"])


@pytest.mark.parametrize("attempts", [(1, 2), (2, 1)])
def test_attempts_count_once_while_the_first_runs_and_after_it(attempts: tuple[int, int]) -> None:
    client = Client(TableCluster())
    replies = [client.send("x", attempt) for attempt in attempts]
    client.cluster.until(lambda: all(replies))
    assert [reply.status for (reply,) in replies] + [client.ask("x", 10)] == [200] * 3
    assert client.count() == 1


def test_other_requests_are_no_retries() -> None:
    client = Client(TableCluster(1))
    for request in [("x", 1), ("x", 1), ("y", 2), ("x", 2, "a", "other user"), ("x", 2, "b")]:
        client.ask(*request)
    assert (client.count(), client.count("b")) == (4, 1)


def test_the_oldest_replies_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "KEPT_BYTES_MAX", 2_000)
    client = Client(TableCluster(1))
    for invocation in "abcdef":
        client.ask(invocation, 1)
    client.ask("f", 2)
    assert client.count() == 6
    client.ask("a", 2)
    assert client.count() == 7


@pytest.mark.parametrize(("outage_ms", "failures"), [(2_500, False), (12_000, True)])
def test_an_update_counts_once_if_its_node_is_cut_off_during_the_commit(outage_ms: int, failures: bool) -> None:
    client, keys = Client(cluster := TableCluster()), [str(number) for number in range(12)]
    cluster.ask("DeleteTable")  # The bucket leaves its first generation.
    cluster.create()
    assert [client.ask("first", 1, key) for key in keys] == [200] * len(keys)
    replies = []
    for key in keys:
        replies.append(client.send("x", 1, key))
        cluster.world.run(0.7)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.world.run(outage_ms)
    cluster.heal()
    cluster.until(lambda: all(replies))
    cluster.world.run(1_000)
    assert any(reply.status == 500 for (reply,) in replies) == failures
    for key in keys:
        status = client.ask("x", 2, key)
        assert (status, client.count(key)) in [(200, 2), (500, 1), (500, 2)]
