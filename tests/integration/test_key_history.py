"""`quorate history` lists each version of a key once, whatever has changed it."""

import json
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import redis

from tests.integration.restoring import next_second
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import Cluster, clusters, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LARGE = {f"field {number}": "x" * 100 for number in range(2_000)}
ODD_KEY = "a\x9b2J"


class Story:
    """Three nodes with an encrypted history of three rounds of writes."""

    def __init__(self, cluster: Cluster, key_file: str, backups: str) -> None:
        self.cluster = cluster
        self.backups = backups
        self.key = ["--key-file", key_file]
        self.last_round_s = 0

    def write(self) -> None:
        cluster = self.cluster
        run_cli("backup", "new-key", self.key[1])
        cluster.output("bucket", "set", "c", "conflicts=none")
        client = redis.Redis(port=cluster.port())
        tables = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
        tables.create_table(
            TableName="orders",
            KeySchema=[{"AttributeName": "user", "KeyType": "HASH"}, {"AttributeName": "id", "KeyType": "RANGE"}],
            AttributeDefinitions=[
                {"AttributeName": name, "AttributeType": t} for name, t in (("user", "S"), ("id", "N"))
            ],
            BillingMode="PAY_PER_REQUEST",
        )
        client.mset({"b:text": "old", "f:k": "kept"})
        client.hset("b:large", mapping=LARGE)
        cluster.output("backup", self.backups, "--history", *self.key)

        def run_round(total: int, *commands: str) -> None:
            self.last_round_s = next_second()
            for command in commands:
                client.execute_command(*command.split())
            item = {"user": {"S": "alice"}, "id": {"N": "17"}, "total": {"N": str(total)}}
            tables.put_item(TableName="orders", Item=item)
            next_second()

        run_round(1, "SET b:text new", "SET b:text2 other", "RPUSH c:list a b", "INCR b:n", "SET b:ttl v PX 1200")
        cluster.output("bucket", "delete", "f", "--yes")
        run_round(2, "SET b:text new", "LPOP c:list", "INCR b:n", "HSET b:large added 1", "SET b:two one")
        cluster.output("bucket", "rollback", "f", "--yes")
        cluster.output("put", "b", "two", "other", "--context", "")
        run_round(2, "DEL b:text", "EXPIRE b:n 900", "HDEL b:large added", f"SET b:{ODD_KEY} {ODD_KEY}")
        tables.delete_table(TableName="orders")
        client.close()

    def versions(self, *words: str) -> list[Any]:
        return list(map(json.loads, self.cluster.output("history", *words, *self.key, "--json").splitlines()))

    def changes(self, *words: str) -> list[tuple[str, Any]]:
        return [(one["change"], one["value"]) for one in self.versions(*words)]


@pytest.fixture(scope="module")
def story(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Story]:
    folder = tmp_path_factory.mktemp("key-history")
    with contextmanager(clusters)(folder) as make_cluster:
        cluster = make_cluster(3, patient=True)
        refused = cluster.cli("history", "b", "text")
        assert refused.returncode == 4 and b"--history" in refused.stderr
        made = Story(cluster, str(folder / "key"), str(folder / "backups"))
        made.write()
        yield made


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("b:text", [("written", "old"), ("written", "new"), ("written", "new"), ("deleted", None)]),
        ("c:list", [("written", ["a", "b"]), ("written", ["b"])]),
        ("b:ttl", [("written", "v"), ("expired", None)]),
        ("b:two", [("written", "one"), ("written", {"siblings": ["one", "other"]})]),
        ("b:large", [("written", LARGE), ("written", LARGE | {"added": "1"}), ("written", LARGE)]),
        ("f:k", [("written", "kept"), ("flushed", None), ("replaced", "kept")]),
    ],
)
def test_each_version_is_listed_once(story: Story, name: str, expected: list[tuple[str, Any]]) -> None:
    assert story.changes(name) == expected


def test_versions_have_their_times_and_expiries(story: Story) -> None:
    versions = story.versions("b", "n")
    assert [(one["value"], "expires" in one) for one in versions] == [(1, False), (2, False), (2, True)]
    assert versions[-1]["time"] >= time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(story.last_round_s))
    assert story.versions("b", "n", "--since", str(story.last_round_s - 1)) == versions[1:]


def test_an_item_of_a_deleted_table_is_found_by_its_key(story: Story) -> None:
    *written, (_, last) = story.changes("dynamodb.orders", "alice", "17.0")
    assert [value["total"] for _, value in written[:2]] == [1, 2] and last is None


def test_the_suggested_search_finds_the_lines_of_an_item(story: Story) -> None:
    advice = story.cluster.cli("history", "dynamodb.orders", "alice", "17.0", *story.key).stderr.decode()
    assert shlex.split(advice.rpartition("grep")[2]) == ["-F", 'key="dynamodb.orders:alice 17" ']


def test_the_text_escapes_values_and_names_who_has_flushed(story: Story) -> None:
    assert story.cluster.output("history", "b", ODD_KEY, *story.key).decode().strip().isprintable()
    assert b"bucket delete by default" in story.cluster.output("history", "f:k", *story.key)


def test_a_history_needs_its_key_but_no_cluster(story: Story) -> None:
    assert b"--key-file" in story.cluster.cli("history", "b", "text").stderr
    assert story.cluster.cli("history", "b", "never", *story.key).returncode == 4
    for node in (1, 2, 3):
        story.cluster.kill(node)
    assert len(story.versions("b:text", "--from", story.backups)) == 4
