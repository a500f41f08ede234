"""A write that its client retries is applied only once."""

import json

import pytest

from quorate.api.dynamodb import retries, service
from quorate.api.dynamodb.call import Call
from quorate.api.dynamodb.retries import RetryDeduplicator
from quorate.base import steps
from quorate.data.session import Operation, Session
from quorate.data.tables import idempotency
from tests.support.clusters.table_cluster import TABLE, Document, TableCluster, item, values
from tests.support.scenarios.planted_bugs import caught
from tests.unit.api.dynamodb.requests import increment_entry

pytestmark = pytest.mark.cheap_cases

HEADERS_BY_SDK = {
    "most": {"amz-sdk-invocation-id": "{id}", "amz-sdk-request": "ttl=20260101T000000Z; attempt={attempt}; max=10"},
    "php and android": {"aws-sdk-invocation-id": "{id}", "aws-sdk-retry": "{retries}/50"},
    "newer php": {"aws-sdk-invocation-id": "{id}", "amz-sdk-request": "attempt={attempt}; max=3"},
    "older java": {"amz-sdk-invocation-id": "{id}", "amz-sdk-retry": "{retries}/50/495"},
    "ruby": {"amz-sdk-invocation-id": "{id}"},
}


class Client:
    """A client that increments items by 1, unless it is given another update."""

    def __init__(self, cluster: TableCluster, update: Document | None = None, sdk: str = "most") -> None:
        self.headers = HEADERS_BY_SDK[sdk]
        self.cluster, self.retries_by_node = cluster, dict[int, RetryDeduplicator]()
        self.update_parameters = update or {
            "UpdateExpression": "ADD n :n",
            "ReturnValues": "UPDATED_NEW",
            **values(n=1),
        }
        self.gave_up = lambda: False
        cluster.create()

    def retries_at(self, node: int) -> RetryDeduplicator:
        return self.retries_by_node.setdefault(node, RetryDeduplicator(self.cluster.nodes[node].refusals))

    def headers_of(self, invocation: str, attempt: int) -> dict[str, str]:
        headers = {"X-Amz-Target": "DynamoDB_20120810.UpdateItem"}
        for name, template in self.headers.items():
            headers[name] = template.format(id=invocation, attempt=attempt, retries=attempt - 1)
        return headers

    def send(self, invocation: str, attempt: int, key: str = "a", user: str = "", node: int = 1) -> list[service.Reply]:
        headers, (database, catalog) = self.headers_of(invocation, attempt), self.cluster.parts(node)
        target = headers["X-Amz-Target"]
        body = json.dumps({"TableName": TABLE, "Key": item(pk=key), **self.update_parameters}).encode()

        def run(attempt: idempotency.Attempt | None) -> Operation[service.Reply]:
            session = Session(database)
            session.gave_up = self.gave_up
            return service.respond(Call(session, catalog, attempt=attempt), target, body)

        replies: list[service.Reply] = []
        steps.run(self.retries_at(node).run_once(user, headers, body, run), replies.append)
        return replies

    def reply(self, invocation: str, attempt: int, key: str = "a", user: str = "", node: int = 1) -> service.Reply:
        replies = self.send(invocation, attempt, key, user, node)
        self.cluster.until(lambda: replies)
        return replies[0]

    def ask(self, invocation: str, attempt: int, key: str = "a", user: str = "", node: int = 1) -> int:
        return self.reply(invocation, attempt, key, user, node).status

    def count(self, key: str = "a") -> int:
        return int(self.cluster.ask("GetItem", Key=item(pk=key))["Item"]["n"]["N"])


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("attempts", [(1, 2), (2, 1)])
def test_an_update_is_applied_once_whether_its_retry_arrives_during_or_after_the_first_attempt(
    attempts: tuple[int, int],
) -> None:
    client = Client(TableCluster())
    replies = [client.send("x", attempt) for attempt in attempts]
    client.cluster.until(lambda: all(replies))
    assert [reply.status for (reply,) in replies] + [client.ask("x", 10)] == [200] * 3
    assert client.count() == 1


@pytest.mark.parametrize("sdk", HEADERS_BY_SDK)
def test_the_retries_of_each_sdk_count_once_at_any_node(sdk: str) -> None:
    client = Client(TableCluster(), sdk=sdk)
    replies = [client.reply("x", attempt, node=node) for attempt, node in enumerate([1, 1, 2], start=1)]
    assert [reply.document for reply in replies] == [{"Attributes": item(n=1)}] * 3
    assert (client.ask("y", 1), client.count()) == (200, 2)


@pytest.mark.parametrize("sdk", HEADERS_BY_SDK)
def test_an_item_that_has_evicted_update_records_accepts_first_attempts(sdk: str, monkeypatch) -> None:
    monkeypatch.setattr(idempotency, "RECORDS_BYTES_MAX", 200)
    client = Client(TableCluster(1), sdk=sdk)
    assert [client.ask(str(number), 1) for number in range(6)] == [200] * 6
    if sdk != "ruby":
        client.retries_by_node.clear()
        assert client.ask("0", 2) == 500
    assert client.count() == 6


def test_different_requests_are_not_mistaken_for_retries() -> None:
    client = Client(TableCluster(1))
    for request in [("x", 1), ("x", 1), ("y", 2), ("x", 2, "a", "other user"), ("x", 2, "b")]:
        client.ask(*request)
    assert (client.count(), client.count("b")) == (4, 1)


@pytest.mark.parametrize("attempts", [(1, 2), (2, 1)])
def test_retries_at_other_nodes_are_applied_once_and_get_the_first_reply(attempts: tuple[int, int]) -> None:
    client = Client(cluster := TableCluster())
    replies = [client.send("x", attempt, node=node) for node, attempt in enumerate(attempts, start=1)]
    cluster.until(lambda: all(replies))
    assert client.count() == 1
    cluster.ask("PutItem", Item=item(pk="a", n=50))
    documents = [reply.document for (reply,) in replies] + [client.reply("x", 3, node=3).document]
    assert (documents, client.count()) == ([{"Attributes": item(n=1)}] * 3, 50)
    assert cluster.items() == [item(pk="a", n=50)]


@pytest.mark.parametrize(
    ("expression", "given"),
    [
        ("SET n = n + :v", {"v": 1}),
        ("SET l = list_append(l, :v)", {"v": [1]}),
        ("SET l[9] = :v", {"v": 1}),
        ("REMOVE l[0]", {}),
        ("SET n = m, m = n", {}),
        ("SET n = if_not_exists(n, :v), m = :v ADD s :s REMOVE l", {"v": 7, "s": {1}}),
    ],
)
def test_retrying_a_completed_write_at_another_node_changes_nothing(expression: str, given: Document) -> None:
    client = Client(cluster := TableCluster(1), {"UpdateExpression": expression, **values(**given)})
    cluster.ask("PutItem", Item=item(pk="a", n=1, m=2, l=[1, 2]))
    assert client.ask("x", 1) == 200
    once = cluster.items()
    client.retries_by_node.clear()
    assert (client.ask("x", 2), cluster.items()) == (200, once)


@pytest.mark.sources
def test_a_retry_is_refused_if_its_update_record_may_be_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(retries, "KEPT_BYTES_MAX", 1_000)
    monkeypatch.setattr(idempotency, "RECORDS_BYTES_MAX", 300)
    client = Client(TableCluster(1))
    assert client.ask("overtaken", 2) == 200
    for invocation in "abcdef":
        client.ask(invocation, 1)
    assert [client.ask(*request) for request in [("a", 2), ("e", 2), ("overtaken", 1)]] == [500, 200, 200]
    assert client.count() == 7


@pytest.mark.parametrize(
    ("refusing_nodes", "status"), [([1, 1], 200), ([2, 3], 200), ([1, 2], 200), ([None, 1], 500), ([2, None], 500)]
)
def test_a_retry_at_a_busy_item_is_applied_once_if_any_nodes_refused_all_earlier_attempts(
    refusing_nodes, status, monkeypatch
) -> None:
    monkeypatch.setattr(idempotency, "RECORDS_BYTES_MAX", 0)
    client = Client(TableCluster())
    client.ask("earlier", 1)
    for attempt, node in enumerate(refusing_nodes, start=1):
        if node:
            client.retries_at(node).note_refusal("", client.headers_of("x", attempt))
    assert [client.ask("x", 3), client.ask("x", 4, node=2)] == [status, 500]
    assert client.count() == 1 + (status == 200)


def busy_client(monkeypatch: pytest.MonkeyPatch) -> Client:
    """Return a client whose item has had 20 updates, of which most are in full pages."""
    monkeypatch.setattr(retries, "KEPT_BYTES_MAX", 0)
    monkeypatch.setattr(idempotency, "RECORDS_BYTES_MAX", 400)
    monkeypatch.setattr(idempotency, "PAGE_BYTES", 16)
    client = Client(TableCluster(1))
    for number in range(20):
        client.ask(str(number), 1)
    client.cluster.world.run(3_000)
    return client


def test_a_retry_at_a_busy_item_is_applied_once_if_no_node_has_seen_its_first_attempt(monkeypatch) -> None:
    client = busy_client(monkeypatch)
    assert [client.ask("unseen", 2), client.ask("unseen", 3), client.ask("unseen", 1)] == [200] * 3
    assert {client.ask(str(number), 2) for number in range(20)} == {200, 500}
    assert client.count() == 21


def test_the_records_of_unexplained_retries_are_bounded(monkeypatch) -> None:
    client = busy_client(monkeypatch)
    statuses = [client.ask(f"unseen {number}", 2) for number in range(6)]
    assert (statuses[0], statuses[-1], client.count()) == (200, 500, 20 + statuses.count(200))


def test_a_retry_is_not_applied_if_a_page_of_evicted_ids_is_lost(monkeypatch) -> None:
    monkeypatch.setattr(idempotency, "_PAGE_TTL_MS", 1)
    client = busy_client(monkeypatch)
    assert (client.ask("0", 2), client.count()) == (500, 20)


def test_an_attempt_that_a_proxy_repeats_after_its_refusal_counts_once() -> None:
    client = Client(TableCluster())
    client.retries_at(1).note_refusal("", client.headers_of("x", 1))
    assert [client.ask("x", 1, node=2), client.ask("x", 2), client.count()] == [200, 200, 1]


def test_a_retry_is_applied_if_the_same_node_refused_the_earlier_attempts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(idempotency, "RECORDS_BYTES_MAX", 0)
    client = Client(cluster := TableCluster())
    client.ask("earlier", 1)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    assert [client.ask("x", 1), client.ask("y", 1)] == [503, 503]
    cluster.heal(introduced=True)
    assert [client.ask("x", 2), client.ask("y", 3)] == [200, 500]
    assert client.count() == 2


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("outage_ms", "failures"), [(2_500, False), (12_000, True)])
def test_an_update_is_applied_once_if_its_node_is_cut_off_during_the_commit(outage_ms: int, failures: bool) -> None:
    client, keys = Client(cluster := TableCluster()), [str(number) for number in range(12)]
    cluster.ask("DeleteTable")  # Recreate the table, so that its bucket is past its first epoch.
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
    assert failures or all(reply.status != 500 for (reply,) in replies)
    for key in keys:
        assert (client.ask("x", 2, key), client.count(key)) == (200, 2)


@pytest.mark.sample(2)
@pytest.mark.parametrize("hours", [-13, -1, 1, 13])
@pytest.mark.parametrize("wrong_node", [1, 2])
def test_a_retried_write_is_applied_once_although_a_clock_is_wrong(wrong_node: int, hours: int) -> None:
    client = Client(cluster := TableCluster())
    cluster.ports[wrong_node].skew_ms = hours * 3_600_000
    assert [client.ask("x", 1), client.ask("y", 1, node=2), client.ask("x", 2, node=3)] == [200] * 3
    assert client.count() == 2


def send_transaction(cluster: TableCluster, node: int, attempt: idempotency.Attempt, amount: int = 1) -> int:
    replies = cluster.send(
        "TransactWriteItems",
        {"TransactItems": [increment_entry("a", amount)], "ClientRequestToken": "t"},
        node,
        attempt=attempt,
    )
    cluster.until(lambda: replies)
    return replies[0].status


@pytest.mark.sample(2)
@pytest.mark.parametrize("hours", [-13, 1])
@pytest.mark.parametrize("wrong_node", [1, 2, 3])
@pytest.mark.parametrize("are_retries", [(False, True), (True, False)])
def test_a_retried_transaction_is_applied_once_although_a_clock_is_wrong(
    wrong_node: int, hours: int, are_retries: tuple[bool, bool]
) -> None:
    client = Client(cluster := TableCluster())
    cluster.ports[wrong_node].skew_ms = hours * 3_600_000
    for node, is_retry in enumerate(are_retries, start=1):
        assert send_transaction(cluster, node, idempotency.Attempt("x", is_retry)) == 200
    assert client.count() == 1


def test_a_transaction_token_cannot_be_reused_for_another_request_for_ten_minutes() -> None:
    client = Client(cluster := TableCluster(1))
    statuses = [
        send_transaction(cluster, 1, idempotency.Attempt(name, False), n) for name, n in [("x", 1), ("y", 1), ("z", 2)]
    ]
    assert (statuses, client.count()) == ([200, 200, 400], 1)
    cluster.wait(hours=0.2)
    assert (send_transaction(cluster, 1, idempotency.Attempt("later", is_retry=True)), client.count()) == (200, 2)


def test_a_retried_transaction_without_a_token_is_not_applied_again() -> None:
    client = Client(cluster := TableCluster())
    for node in (1, 2, 3):  # Nodes 1 and 2 get first attempts, which both apply. Node 3 gets a retry.
        attempt = idempotency.Attempt("x", is_retry=node == 3)
        replies = cluster.send(
            "TransactWriteItems", {"TransactItems": [increment_entry("a", 1)]}, node, attempt=attempt
        )
        cluster.until(lambda: replies)  # noqa: B023
        assert replies[0].status == 200
    assert client.count() == 2


@pytest.mark.extended
def test_table_operations_succeed_when_repeated_at_another_node(cluster: TableCluster) -> None:
    def status(operation, request, node, invocation, number):
        target, (database, catalog) = f"DynamoDB_20120810.{operation}", cluster.parts(node)
        headers = {"X-Amz-Target": target, "amz-sdk-invocation-id": invocation, "amz-sdk-request": f"attempt={number}"}
        body, replies = json.dumps({"TableName": TABLE, **request}).encode(), []

        def run(attempt):
            return service.respond(Call(Session(database), catalog, attempt=attempt), target, body)

        steps.run(RetryDeduplicator(cluster.nodes[node].refusals).run_once("", headers, body, run), replies.append)
        cluster.until(lambda: replies)
        return replies[0].status

    definition = {
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
    }
    stream = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}}
    for operation, request in [
        ("CreateTable", definition),
        ("UpdateTable", stream),
        ("DeleteTable", {}),
    ]:
        attempts = [(1, "x", 1), (2, "x", 2), (3, "another request", 2)]
        assert [status(operation, request, *attempt) for attempt in attempts] == [200, 200, 400], operation


@pytest.mark.sources
@pytest.mark.extended
def test_the_tests_catch_a_retried_create_table_that_reports_its_own_table_as_in_use(cluster):
    with caught("a-retry-finds-its-own-table-in-use"):
        test_table_operations_succeed_when_repeated_at_another_node(cluster)


@pytest.mark.extended
def test_a_retried_deletion_spares_a_new_table_of_the_same_name(cluster):
    for node in 1, 2:
        created = cluster.create()
        replies = cluster.send("DeleteTable", {"TableName": TABLE}, node, attempt=idempotency.Attempt("x", node == 2))
        cluster.until(replies.__len__)
        assert replies[0].status == 200
    assert cluster.ask("ListTables")["TableNames"] == [TABLE]
    assert cluster.ask("DescribeTable")["Table"]["TableId"] == created["TableId"]


@pytest.mark.sources
@pytest.mark.extended
def test_the_tests_catch_a_retry_that_deletes_a_recreated_table(cluster):
    with caught("a-retry-deletes-the-next-table"):
        test_a_retried_deletion_spares_a_new_table_of_the_same_name(cluster)


@pytest.mark.extended
@pytest.mark.parametrize(("size", "down"), [(3, 2), (3, 3), (5, 2)])
def test_a_table_can_be_created_without_a_retry_while_a_node_is_down(size, down):
    cluster = TableCluster(size)
    cluster.world.run(3_000)
    cluster.kill(down)
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="a"))
    assert cluster.items() == [item(pk="a")]


def test_a_retry_gets_no_permanent_error_from_an_attempt_that_its_client_gave_up() -> None:
    client = Client(TableCluster())
    stores = [client.cluster.parts(node)[0].store for node in (1, 2, 3)]
    client.gave_up = lambda: any(store.ports.counters.get("transaction_retries") for store in stores)
    answers = []
    for node in (1, 2, 3):
        client.send(f"id{node}", 1, node=node)
        answers.append(client.send(f"id{node}", 2, node=node))
    client.cluster.until(lambda: all(answers))
    assert {replies[0].status for replies in answers} == {200, 503}
