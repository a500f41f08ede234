"""Requests and items with very many values take bounded time and memory, and behave like small ones."""

import asyncio
import json
import socket

import pytest

from quorate.api.dynamodb import decoding, items, service
from quorate.base import steps
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.limits import MIB
from quorate.data.tables import limits, storage
from quorate.data.tables import values as attribute_values
from quorate.data.tables.errors import TableError
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, item, value, values
from tests.support.protocols.fake_store import FakeClock
from tests.support.protocols.http_session import run

LONG_LIST_LENGTH = 5_000
LONG_NUMBER_LIST = value(list(range(LONG_LIST_LENGTH)))


@pytest.mark.parametrize(
    "given",
    [
        {"L": [{"N": "1.50"}, {"M": {"é": {"B": "YQ=="}, "s": {"SS": ["b", "a"]}}}, {"S": "x", "N": None}]},
        {"NS": [f"{number}.0" for number in range(200, -200, -1)]},
        {"NS": [*map(str, range(200)), "7.0"]},
        {"SS": [*map(str, range(200)), 7]},
        {"M": {"": {"NULL": True}}},
        json.loads('{"L":[' * 33 + "]}" * 33),
    ],
    ids=range(6),
)
def test_incremental_validation_gives_the_same_result_as_validation_in_one_pass(given):
    def outcome(check):
        try:
            checked = check(json.loads(json.dumps(given)))
        except TableError as error:
            return str(error)
        return checked, attribute_values.value_size(checked)

    in_steps = outcome(lambda one: steps.finished(attribute_values.validate_in_steps(one, MIB)))
    assert in_steps == outcome(attribute_values.canonical_value)


@pytest.mark.parametrize("slice_bytes", [1, 2, 3, 7])
@pytest.mark.sources
def test_the_json_size_estimate_ignores_punctuation_inside_strings(monkeypatch, slice_bytes):
    monkeypatch.setattr(storage, "_SLICE_BYTES", slice_bytes)
    text = json.dumps(['\\",{[', "\\", '\\\\"', ",,", {"a": 1}]).encode()
    assert steps.finished(storage.estimate_json_size(text)).values == 5


def test_a_batch_that_is_decoded_in_parts_is_stored_whole(shared, monkeypatch):
    monkeypatch.setattr(decoding, "_PART_BYTES", 1_000)
    puts = [item(pk=f"part{number}") | {"a": LONG_NUMBER_LIST} for number in range(2)]
    shared.ask(
        "BatchWriteItem", RequestItems={TABLE: [{"PutRequest": {"Item": one}} for one in puts]}, Other=LONG_NUMBER_LIST
    )
    keys = [{"pk": one["pk"]} for one in puts]
    assert shared.ask("BatchGetItem", RequestItems={TABLE: {"Keys": keys}})["Responses"][TABLE] == puts


@pytest.mark.sources
def test_an_oversized_item_is_refused_as_soon_as_it_exceeds_the_size_limit(shared, monkeypatch):
    monkeypatch.setattr(limits, "ITEM_BYTES_MAX", 1_000)
    oversized = item(pk="k") | {"a": {"L": [*LONG_NUMBER_LIST["L"], {"N": "this is never looked at"}]}}
    with pytest.raises(Refused, match="size has exceeded"):
        shared.ask("BatchWriteItem", RequestItems={TABLE: [{"PutRequest": {"Item": oversized}}]})


def test_a_request_may_contain_only_a_limited_number_of_values(shared):
    names = [str(number) for number in range(limits.REQUEST_ELEMENTS_MAX + 1)]
    with pytest.raises(Refused, match="at most"):
        shared.ask("GetItem", Key=item(pk="k"), AttributesToGet=names)


@pytest.mark.parametrize("operation", ["BatchGetItem", "TransactGetItems"])
@pytest.mark.sources
def test_other_requests_run_while_large_items_are_processed(shared, monkeypatch, operation):
    keys, events, decode = [item(pk=f"large{number}") for number in range(3)], [], items.decoded
    for key in keys:
        shared.ask("PutItem", Item=key | item(a="x" * limits.LONG_JSON_BYTES))

    def decoded(*arguments):
        events.append("item")
        shared.ports[1].call_soon(lambda: events.append("other"))
        return decode(*arguments)

    monkeypatch.setattr(items, "decoded", decoded)
    gets = [{"Get": {"TableName": TABLE, "Key": key}} for key in keys]
    shared.ask(operation, RequestItems={TABLE: {"Keys": keys}}, TransactItems=gets)
    assert events[:-1] == ["item", "other", "item", "other", "item"]


@pytest.mark.sources
def test_a_scan_page_ends_when_its_decoded_items_take_too_much_memory(monkeypatch):
    monkeypatch.setattr(limits, "PAGE_DECODED_BYTES_MAX", MIB)
    cluster = TableCluster(1)
    cluster.create()
    for number in range(3):
        cluster.ask("PutItem", Item=item(pk=str(number)) | {"a": LONG_NUMBER_LIST})
    wanted = {"FilterExpression": f"NOT pk IN (a{', b' * 9}) AND contains(a, :v)", **values(v=7)}
    assert [page["Count"] for page in cluster.pages("Scan", **wanted)] == [1, 1, 1, 0]


def test_a_batch_that_includes_a_read_only_table_writes_nothing():
    cluster = TableCluster(1)
    for name in (TABLE, "frozen"):
        cluster.create(TableName=name)
    bucket = next(name for name in cluster.nodes[1].buckets() if name.endswith(b"frozen"))
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, {"read_only": "true"}, reply))
    put = [{"PutRequest": {"Item": item(pk="k")}}]
    with pytest.raises(Refused, match="read-only"):
        cluster.ask("BatchWriteItem", RequestItems={TABLE: put, "frozen": put})
    assert cluster.items() == []


@pytest.mark.parametrize("field", ["", "X-Request-Id: 1\r\n"], ids=["direct", "through the library"])
def test_unread_replies_count_towards_the_client_memory_limit(monkeypatch, field):
    async def respond(call, target, body):
        return service.Reply(200, {"Item": "x" * 6 * MIB})

    monkeypatch.setattr(service, "respond", respond)
    request = (
        f"POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: T.BatchGetItem\r\n{field}Content-Length: 2\r\n"
        "Authorization: AWS4-HMAC-SHA256 Credential=a/20260101/eu/dynamodb/aws4_request, SignedHeaders=host, "
        "Signature=0\r\n\r\n{}"
    ).encode()

    async def story(http):
        slow, writer = await http.raw(b"")
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
        writer.write(request)
        await slow.readuntil(b"\r\n\r\n")
        assert http.server.memory.held_bytes > 6 * MIB
        other, _ = await http.raw(request)
        assert b"ThrottlingException" in await other.readuntil(b"}")
        await asyncio.wait_for(slow.readexactly(6 * MIB), 20)
        await http.until(lambda: http.server.memory.held_bytes == http.server.held_bytes == 0)

    run(story, memory=ClientMemory(FakeClock(), 8 * MIB))
