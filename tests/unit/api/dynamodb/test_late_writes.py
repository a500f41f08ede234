"""A stalled or retried write reaches streams, feeds and indexes added meanwhile, and never fails its own condition."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.api.dynamodb.service import Reply
from quorate.data.tables import limits, streams
from quorate.data.tables.idempotency import Attempt
from tests.support.clusters.table_cluster import TABLE, Document, TableCluster, index, item, values
from tests.unit.api.dynamodb.requests import BUCKET, call_redis, stream_options

pytestmark = pytest.mark.cheap_cases

KEYS = [str(number) for number in range(12)]
REQUEST_BUILDERS: dict[str, Callable[[str], tuple[str, Document]]] = {
    "put": lambda key: ("PutItem", {"Item": item(pk=key, n=1)}),
    "conditional put": lambda key: (
        "PutItem",
        {"Item": item(pk=key, n=1), "ConditionExpression": "n = :n", **values(n=0)},
    ),
    "delete": lambda key: ("DeleteItem", {"Key": item(pk=key)}),
    "addition": lambda key: ("UpdateItem", {"Key": item(pk=key), "UpdateExpression": "ADD n :n", **values(n=1)}),
    "batch": lambda key: (
        "BatchWriteItem",
        {"RequestItems": {TABLE: [{"PutRequest": {"Item": item(pk=key + more, n=1)}} for more in ("", "+")]}},
    ),
}


class StalledStore:
    """Wraps a node, and holds back its first put or commit until the test sends it."""

    def __init__(self, node: Any, held_puts: list[Callable[[], None]] | None = None) -> None:
        self._node = node
        self.held_puts = [] if held_puts is None else held_puts

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def put(self, request: Any, reply: Any, gave_up=None) -> None:
        self._send(partial(self._node.put, request, reply))

    def transactions(self) -> StalledStore:
        return StalledStore(self._node.transactions(), self.held_puts)

    def commit(self, request: Any, reply: Any) -> None:
        self._send(partial(self._node.commit, request, reply))

    def _send(self, write: Callable[[], None]) -> None:
        if self.held_puts:
            write()
        else:
            self.held_puts.append(write)


@pytest.fixture
def filled(cluster: TableCluster) -> TableCluster:
    """A cluster whose table has an item for each of `KEYS`."""
    cluster.create()
    for key in KEYS:
        cluster.ask("PutItem", Item=item(pk=key, n=0))
    return cluster


def send_write(cluster: TableCluster, write: str, key: str, node: int = 1, is_retry: bool = False) -> list[Reply]:
    operation, request = REQUEST_BUILDERS[write](key)
    return cluster.send(operation, {"TableName": TABLE, **request}, node, attempt=Attempt(key, is_retry))


def stall_write(cluster: TableCluster, write: str) -> Callable[[], Reply]:
    """Stop a write just after its node has checked the table. Returns a function that lets it continue."""
    database = cluster.parts(1)[0]
    database.store = stalled = StalledStore(database.store)  # type: ignore[assignment]
    replies = cluster.send(REQUEST_BUILDERS[write]("0")[0], {"TableName": TABLE, **REQUEST_BUILDERS[write]("0")[1]})
    database.store = cluster.nodes[1]
    cluster.until(lambda: stalled.held_puts)

    def resume() -> Reply:
        stalled.held_puts[0]()
        cluster.until(lambda: replies)
        return replies[0]

    return resume


def interrupt_writes(cluster: TableCluster, write: str) -> list[list[Reply]]:
    """Cut node 1 off while its writes are at different steps."""
    replies = []
    for key in KEYS:
        replies.append(send_write(cluster, write, key))
        cluster.world.run(0.3)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    return replies


def items_by_key(cluster: TableCluster, node: int) -> dict[str, Document]:
    return {one["pk"]["S"]: one for one in cluster.items(node=node)}


def start_copy(cluster: TableCluster) -> Callable[[], dict[str, Document]]:
    """Enable a stream and scan the table. Returns a function that applies the stream to that scan."""
    arn = cluster.ask("UpdateTable", 2, **stream_options())["TableDescription"]["LatestStreamArn"]
    copy = items_by_key(cluster, 2)

    def replayed() -> dict[str, Document]:
        for change in (record["dynamodb"] for record in cluster.records(arn, node=2)):
            copy[change["Keys"]["pk"]["S"]] = change.get("NewImage")
        return {key: one for key, one in copy.items() if one}

    return replayed


@pytest.mark.sample(2)
@pytest.mark.parametrize("write", ["put", "conditional put", "delete", "addition"])
def test_a_write_that_stalls_while_a_stream_is_enabled_appears_in_the_stream(filled: TableCluster, write: str) -> None:
    resume = stall_write(filled, write)
    replayed = start_copy(filled)
    assert replayed()["0"] == item(pk="0", n=0)
    assert resume().status == 200
    assert replayed() == items_by_key(filled, 2)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("write", ["put", "delete", "batch"])
@pytest.mark.parametrize("is_retried", [True, False])
def test_a_write_that_commits_late_appears_in_a_newly_enabled_stream(
    filled: TableCluster, write: str, is_retried: bool
) -> None:
    replies = interrupt_writes(filled, write)
    filled.world.run(2_000)
    replayed = start_copy(filled)
    filled.heal(introduced=True)
    filled.world.run(2_000)  # A write that only node 1 had is now decided or lost.
    if is_retried:
        failed = [key for key, (reply,) in zip(KEYS, replies, strict=True) if reply.status != 200]
        retries = [send_write(filled, write, key, node=3, is_retry=True) for key in failed]
        filled.until(lambda: all(retries))
    else:
        filled.keep_up()
    assert replayed() == items_by_key(filled, 2)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("view", ["NEW_AND_OLD_IMAGES", "KEYS_ONLY"])
@pytest.mark.parametrize("write", ["put", "delete", "addition"])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_retry_does_not_duplicate_a_stream_record(filled: TableCluster, view: str, write: str, is_late: bool) -> None:
    def attempt(node: int, is_retry: bool) -> None:
        replies = send_write(filled, write, "0", node, is_retry)
        filled.until(lambda: replies)
        assert replies[0].status == 200

    def recorded() -> int:
        return sum(record["dynamodb"]["Keys"] == item(pk="0") for record in filled.records(arn))

    if is_late:
        attempt(1, is_retry=False)
    arn = filled.ask("UpdateTable", 2, **stream_options(view))["TableDescription"]["LatestStreamArn"]
    attempt(1, is_retry=is_late)
    attempt(2, is_retry=True)
    assert recorded() == 1
    for number in range(20):  # The record moves into a full page.
        filled.ask("PutItem", Item=item(pk="x" * 2_000, n=number))
    attempt(3, is_retry=True)
    assert recorded() == 1


def send_write_and_wait(cluster: TableCluster, write: str, key: str, node: int, is_retry: bool) -> Reply:
    replies = send_write(cluster, write, key, node, is_retry)
    cluster.until(lambda: replies)
    return replies[0]


def fill_pages(cluster: TableCluster, count: int) -> None:
    """Write items so large that each of their stream records fills a page."""
    for first in range(0, count, 20):
        large = [item(pk=f"large {first + at}", text="x" * limits.STREAM_PAGE_BYTES) for at in range(20)]
        cluster.ask("BatchWriteItem", RequestItems={TABLE: [{"PutRequest": {"Item": one}} for one in large]})


def keys_in_stream(cluster: TableCluster, arn: str) -> list[str]:
    return [key for record in cluster.records(arn) if (key := record["dynamodb"]["Keys"]["pk"]["S"]) in KEYS]


@pytest.mark.slow
@pytest.mark.parametrize("remembered_bytes", [0, limits.STREAM_HASHES_BYTES_MAX])
def test_a_retry_finds_its_stream_record_many_pages_back(
    filled: TableCluster, monkeypatch: pytest.MonkeyPatch, remembered_bytes: int
) -> None:
    monkeypatch.setattr(limits, "STREAM_HASHES_BYTES_MAX", remembered_bytes)
    send_write_and_wait(filled, "put", "3", 1, is_retry=False)
    arn = filled.ask("UpdateTable", 2, **stream_options())["TableDescription"]["LatestStreamArn"]
    filled.ask("PutItem", Item=item(pk="0", n=7))
    fill_pages(filled, 20)
    writes = {"0": "put", "1": "delete", "2": "addition"}
    for key, write in writes.items():
        send_write_and_wait(filled, write, key, 1, is_retry=False)
    fill_pages(filled, 280)
    for key, write in [*writes.items(), ("3", "put"), ("3", "put")]:
        assert send_write_and_wait(filled, write, key, 3, is_retry=True).status == 200
    assert keys_in_stream(filled, arn) == ["0", "0", "1", "2", "3"]


@pytest.mark.slow
def test_retries_at_one_node_read_each_stream_page_once(filled: TableCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for key in KEYS:
        send_write_and_wait(filled, "put", key, 1, is_retry=False)
    filled.ask("UpdateTable", 2, **stream_options())
    fill_pages(filled, 40)
    read, genuine = [], streams.page_records

    def page_records(session: Any, head: Any, number: int) -> Any:
        read.append(number)
        return genuine(session, head, number)

    monkeypatch.setattr(streams, "page_records", page_records)
    retries = [send_write(filled, "put", key, 3, is_retry=True) for key in KEYS]
    filled.until(lambda: all(retries))
    assert sorted(read) == list(range(40))


def test_a_retried_delete_of_an_item_that_never_existed_adds_no_stream_record(filled: TableCluster) -> None:
    arn = filled.ask("UpdateTable", 2, **stream_options())["TableDescription"]["LatestStreamArn"]
    for node in (1, 2):
        assert send_write_and_wait(filled, "delete", "absent", node, is_retry=node > 1).status == 200
    assert filled.records(arn) == []


def test_a_write_appears_in_the_stream_even_if_its_retry_fails_the_condition(
    filled: TableCluster,
) -> None:
    send_write_and_wait(filled, "conditional put", "0", 1, is_retry=False)
    filled.ask("PutItem", Item=item(pk="1", n=2))
    arn = filled.ask("UpdateTable", 2, **stream_options())["TableDescription"]["LatestStreamArn"]
    for key, node in [("0", 2), ("0", 3), ("1", 3)]:
        assert (
            send_write_and_wait(filled, "conditional put", key, node, is_retry=True).error
            == "ConditionalCheckFailedException"
        )
    assert keys_in_stream(filled, arn) == ["0"]


def test_a_retry_is_refused_if_an_old_stream_record_makes_it_ambiguous(
    filled: TableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    arn = filled.ask("UpdateTable", 2, **stream_options("KEYS_ONLY"))["TableDescription"]["LatestStreamArn"]
    with monkeypatch.context() as old_release:
        old_release.setattr(streams, "_digest", lambda _: 0)
        send_write_and_wait(filled, "put", "0", 1, is_retry=False)
    assert send_write_and_wait(filled, "put", "0", 2, is_retry=True).status == 500
    filled.keep_up()
    assert keys_in_stream(filled, arn) == ["0"]


@pytest.mark.parametrize("view", ["NEW_IMAGE", "KEYS_ONLY"])
def test_a_stalled_write_and_a_concurrent_write_each_get_a_stream_record(filled: TableCluster, view: str) -> None:
    resume = stall_write(filled, "put")
    arn = filled.ask("UpdateTable", 2, **stream_options(view))["TableDescription"]["LatestStreamArn"]
    filled.ask("PutItem", 2, Item=item(pk="0", n=2))
    assert resume().status == 200
    assert (items_by_key(filled, 2)["0"], len(filled.records(arn))) == (item(pk="0", n=1), 2)


def test_a_stalled_write_appears_in_a_newly_added_index_and_feed(filled: TableCluster) -> None:
    resume = stall_write(filled, "put")
    kinds = [{"AttributeName": "n", "AttributeType": "N"}]
    filled.ask(
        "UpdateTable", 2, AttributeDefinitions=kinds, GlobalSecondaryIndexUpdates=[{"Create": index("by_n", "n")}]
    )
    call_redis(filled, "KV.FEED", "ON", BUCKET)
    filled.world.run(3_000)
    cursor = call_redis(filled, "KV.CHANGES", BUCKET, "CURSOR", "now")[0].decode()
    assert resume().status == 200
    assert filled.items("Query", IndexName="by_n", KeyConditionExpression="n = :n", **values(n=1)) == [
        item(pk="0", n=1)
    ]
    assert len(call_redis(filled, "KV.CHANGES", BUCKET, "CURSOR", cursor)[1]) == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize("has_stream", [False, True])
@pytest.mark.parametrize("lost_node", [1, 2])
def test_a_write_that_nodes_retry_internally_does_not_fail_its_own_condition(
    filled: TableCluster, has_stream: bool, lost_node: int
) -> None:
    if has_stream:
        filled.ask("UpdateTable", **stream_options())
    for step_ms in (0.3, 0.7):
        filled.ask("DescribeTable")
        keys, replies = [f"{step_ms} {key}" for key in KEYS], []
        for key in keys:
            put = {"TableName": TABLE, "Item": item(pk=key), "ConditionExpression": "attribute_not_exists(pk)"}
            replies.append(filled.send("PutItem", put))
            filled.world.run(step_ms)
        for other in {1, 2, 3} - {lost_node}:
            filled.cut(lost_node, other)
        filled.world.run(300)
        filled.heal(introduced=True)
        filled.until(partial(all, replies))
        assert "ConditionalCheckFailedException" not in [reply.error for (reply,) in replies]
        stored = items_by_key(filled, 3)
        assert all((key in stored) == (reply.status == 200) for key, (reply,) in zip(keys, replies, strict=True))
