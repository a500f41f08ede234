"""The log of a host with workers names who has written a key, through HTTP, DynamoDB, the dashboard and the CLI."""

import http.client
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.configured_node import ConfiguredNode
from tests.support.processes.cluster import EVENT_TIMEOUT_S, run_cli
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.extended]


class Host:
    def __init__(self, folder: Path) -> None:
        self.node = ConfiguredNode(folder, "--workers", "2", "--log-format", "json", "--partitions", "16")
        self.page = {"Origin": f"http://{self.node.http_address}"}
        self._read_count = self._marks = 0

    def cli(self, *words: str) -> None:
        done = run_cli(*words, "--node", self.node.client_address)
        assert done.returncode == 0, done.stderr

    def ask(self, method: str, path: str, document: Any = "secret", headers: dict[str, str] | None = None) -> int:
        web = http.client.HTTPConnection(self.node.http_address, timeout=EVENT_TIMEOUT_S)
        web.request(method, path, json.dumps(document), {"Content-Type": "application/json", **(headers or {})})
        status = web.getresponse().status
        web.close()
        return status

    def dynamodb(self, operation: str, headers: dict[str, str] | None = None, **request: Any) -> int:
        signature = "AWS4-HMAC-SHA256 Credential=a/20270101/r/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
        target = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        return self.ask("POST", "/", request, target | (headers or {"Authorization": signature}))

    def all_writes(self) -> list[dict[str, str]]:
        log = self.node.process.log()
        assert "secret" not in log.replace("cluster secret", "")
        lines = [json.loads(line) for line in log.splitlines(keepends=True) if line[0] + line[-1] == "{\n"]
        return [one for one in lines if one.get("event") == "write"]

    def lines(self) -> list[str]:
        """Return the first worker's writes since the last call. A further write shows that all have been logged."""
        self._marks += 1
        self.ask("PUT", f"/v1/buckets/b/keys/mark{self._marks}")

        def unread() -> list[str]:
            found = [one for one in self.all_writes() if "rows" not in str(one)]
            return [f"{one['command']} {one['key']} {one['result']}" for one in found[self._read_count :]]

        eventually("the mark is logged", lambda: f"PUT putValue b:mark{self._marks} ok" in unread())
        lines = unread()
        self._read_count += len(lines)
        return lines[:-1]


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    made = Host(tmp_path_factory.mktemp("audited-writes"))
    try:
        made.node.process.start()
        made.node.process.wait_for("ready")
        made.cli("bucket", "set", "b", "audit=true", "conflicts=none")
        yield made
    finally:
        made.node.process.close()
        print(made.node.process.log())


def test_http_writes_to_an_audited_bucket_are_logged_once(host: Host) -> None:
    host.ask("PUT", "/v1/buckets/b/keys/k")
    host.ask("PUT", "/v1/buckets/other/keys/k")
    host.ask("PUT", "/v1/buckets/b/keys/k", headers={"If-None-Match": "*", "Connection": "close"})
    host.ask("PUT", "/v1/buckets/b/keys/h/cells/secret")
    for _ in range(2):
        assert host.ask("POST", "/v1/buckets/b/keys/n", 1, {"Quorate-Operation": "once"}) == 200
    host.ask("POST", "/v1/buckets/b/transaction", {"writes": [{"key": name, "value": "secret"} for name in "xy"]})
    assert host.lines() == [
        "PUT putValue b:k ok",
        "PUT putValue b:k unchanged",
        "PUT putCell b:h ok",
        "POST addToValue b:n ok",
        "POST transact b:x ok",
        "POST transact b:y ok",
    ]


def test_writes_of_items_are_logged(host: Host) -> None:
    schema = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}], "BillingMode": "PAY_PER_REQUEST"}
    table = {"TableName": "orders"}
    host.dynamodb(
        "CreateTable", AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}], **table, **schema
    )
    item = {"id": {"S": "a"}, "note": {"S": "secret"}}
    host.dynamodb("PutItem", Item=item, **table)
    host.dynamodb("PutItem", host.page, Item=item, **table)
    assert host.lines() == ["PutItem dynamodb.orders:a ok"], "only the dashboard's"
    host.cli("bucket", "set", "dynamodb.orders", "audit=true")
    host.dynamodb("PutItem", Item=item, ConditionExpression="attribute_not_exists(id)", **table)
    host.dynamodb("BatchWriteItem", RequestItems={"orders": [{"PutRequest": {"Item": item}}]})
    check = {"Key": {"id": {"S": "b"}}, "ConditionExpression": "attribute_not_exists(id)", **table}
    host.dynamodb("TransactWriteItems", TransactItems=[{"Put": {"Item": item, **table}}, {"ConditionCheck": check}])
    host.dynamodb("ExecuteStatement", Statement="UPDATE orders SET other = 'secret' WHERE id = 'a'")
    assert host.lines() == [
        "PutItem dynamodb.orders:a unchanged",
        "BatchWriteItem dynamodb.orders:a ok",
        "TransactWriteItems dynamodb.orders:a ok",
        "ExecuteStatement dynamodb.orders:a ok",
    ]
    host.cli("delete", "dynamodb.orders", "--prefix", "a", "--yes")
    eventually("it is logged", lambda: "KV.RESTORE DELETE" in str(host.all_writes()))
    assert host.lines() == ["KV.RESTORE DELETE dynamodb.orders:a ok"]


def test_the_dashboard_and_the_command_line_are_logged_in_any_bucket(host: Host) -> None:
    host.cli("put", "other", "k", "secret")
    host.cli("delete", "other", "k")
    host.ask("POST", "/v1/buckets/other/entry?key=k", {"edit": {"action": "save", "value": "secret"}}, host.page)
    host.ask("POST", "/v1/commands", {"commands": [["SET", "other:k", "secret"]]}, host.page)
    assert host.lines() == ["KV.PUT other:k ok", "KV.DEL other:k ok", "POST editEntry other:k ok", "SET other:k ok"]


def test_an_applications_commands_over_http_are_logged_only_in_an_audited_bucket(host: Host) -> None:
    host.ask("POST", "/v1/commands", {"commands": [["SET", "other:k", "secret"], ["SET", "b:k", "secret"]]})
    assert host.lines() == ["SET b:k ok"]


def test_an_edit_of_the_empty_key_is_logged(host: Host) -> None:
    assert host.ask("POST", "/v1/buckets/b/entry?key=", {"edit": {"action": "save", "value": "secret"}}) == 204
    assert host.lines() == ["POST editEntry b: ok"]


def test_bulk_commands_name_only_their_first_keys_and_no_value(host: Host, tmp_path: Path) -> None:
    def count_of(command: str) -> int:
        found = [one for one in host.all_writes() if one["command"] == command and "rows" in str(one)]
        assert len(found) < 250
        return sum(int(one.get("keys", 1)) for one in found)

    (tmp_path / "rows.csv").write_text("id,note\n" + "".join(f"{number},secret\n" for number in range(500)))
    host.cli("import", "rows", str(tmp_path / "rows.csv"), "--key", "id")
    host.cli("backup", str(tmp_path / "backups"))
    eventually("all keys are counted", lambda: count_of("KV.PUT") == 500)
    host.cli("delete", "rows", "--prefix", "49", "--yes")
    host.cli("restore", str(tmp_path / "backups"), "--bucket", "rows", "--merge", "--yes")
    eventually("the deletes are counted", lambda: count_of("KV.RESTORE DELETE") == 11)
