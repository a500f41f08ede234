"""Compare DynamoDB's API with an earlier release, with dynalite, and with Quorate's own HTTP API.

    python -m benchmarks.other_stores.dynamodb [--rounds 5] [--seconds 1.5] [--clients 32] [--items 1500]
        [--baseline OLD/bin/python] [--dynalite node_modules/dynalite/cli.js] [--only requests,http,queries,stream]

Three nodes (rocksdb), and clients that send one request at a time.

    requests  the rate and processor time of each operation. The stores take turns, and each ratio is the median of the
              rounds' ratios. A Query returns ten items. An `ADD` also stores an update record, for retries
    http      PutItem and GetItem beside HTTP's put and get. A table is a `conflicts=none` bucket
    queries   the time of a Query in two tables whose sizes differ tenfold
    stream    how soon a change appears in the stream
"""

import argparse
import asyncio
import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.shared.installed_cluster import installed_cluster
from benchmarks.shared.local_nodes import cpu_s, free_base_port, say, say_table
from benchmarks.shared.node_profile import HTTP_PORT_OFFSET
from quorate.cli.connections.link import Link

CLIENTS = 16
KEYS = 800
QUERIES = 100
VALUE = "v" * 100
OURS = "Quorate"
SETTLE_S = 0.1
"""A turn's processor time includes this pause after it, because the third copy of a write follows a little later."""
UNIQUE_TEXT = "0" * 36
"""Stands for a text that differs in each request that is sent. As in an SDK, that is its invocation id."""
INVOCATION_IDS = itertools.count()
SIGNATURE_HEADERS = (
    "X-Amz-Date: 20260101T000000Z\r\nContent-Type: application/x-amz-json-1.0\r\nAuthorization: AWS4-HMAC-SHA256 "
    "Credential=any/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0\r\n"
)


class Store(NamedTuple):
    addresses: list[str]
    pids: list[int]


class Turn(NamedTuple):
    rate: float
    cpu_us: float
    """The processor time of the store's processes for one request."""


def encode_http_request(method: str, path: str, body: str = "", headers: str = "") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()


def encode_dynamodb_request(operation: str, service: str = "DynamoDB", **request: Any) -> bytes:
    attempt = f"amz-sdk-invocation-id: {UNIQUE_TEXT}\r\namz-sdk-request: attempt=1\r\n"
    return encode_http_request(
        "POST",
        "/",
        json.dumps(request),
        f"X-Amz-Target: {service}_20120810.{operation}\r\n{attempt}{SIGNATURE_HEADERS}",
    )


def item_key(number: int) -> dict[str, Any]:
    """Return the primary key of item `number`. Each partition key has ten items."""
    return {"pk": {"S": f"p{number // 10}"}, "sk": {"N": str(number)}}


def put_item_request(table: str, number: int) -> bytes:
    return encode_dynamodb_request(
        "PutItem", TableName=table, Item={**item_key(number), "g": item_key(number)["pk"], "v": {"S": VALUE}}
    )


def create_table_request(name: str, **more: Any) -> bytes:
    kinds = [{"AttributeName": one, "AttributeType": kind} for one, kind in (("pk", "S"), ("sk", "N"), ("g", "S"))]
    schema = [{"AttributeName": "pk", "KeyType": "HASH"}, {"AttributeName": "sk", "KeyType": "RANGE"}]
    used = kinds if "GlobalSecondaryIndexes" in more else kinds[:2]
    return encode_dynamodb_request(
        "CreateTable",
        TableName=name,
        AttributeDefinitions=used,
        KeySchema=schema,
        BillingMode="PAY_PER_REQUEST",
        **more,
    )


@asynccontextmanager
async def open_http_connection(address: str) -> AsyncIterator[Callable[[bytes], Any]]:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))

    async def ask(request: bytes) -> bytes:
        writer.write(request.replace(UNIQUE_TEXT.encode(), b"%036d" % next(INVOCATION_IDS)))
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        body = await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r")[0] or 0))
        if head[9:10] != b"2":
            raise SystemExit(f"{address} has refused a request: {body!r}")
        return body

    yield ask
    writer.close()


async def send_all(
    addresses: Sequence[str], requests: Sequence[bytes], seconds: float = 0, clients: int = CLIENTS
) -> int:
    """Send the requests in turn for `seconds`, or each of them once if that is 0. Returns how many were answered."""
    ends_s = time.monotonic() + seconds

    async def client(number: int) -> int:
        own, done = requests[number::clients], 0
        async with open_http_connection(addresses[number % len(addresses)]) as ask:
            while own and (time.monotonic() < ends_s if seconds else done < len(own)):
                await ask(own[done % len(own)])
                done += 1
        return done

    return sum(await asyncio.gather(*map(client, range(clients))))


def requests_by_operation() -> dict[str, list[bytes]]:
    """Return one request for each item of the table `plain`. Every update changes its item."""

    def for_each_item(operation: str, parameters: Callable[[int], dict[str, Any]]) -> list[bytes]:
        return [encode_dynamodb_request(operation, TableName="plain", **parameters(number)) for number in range(KEYS)]

    def update(expression: str, value: dict[str, str]) -> list[bytes]:
        clauses = {"UpdateExpression": expression, "ExpressionAttributeValues": {":v": value}}
        return for_each_item("UpdateItem", lambda number: {"Key": item_key(number), **clauses})

    def partition(number: int) -> dict[str, Any]:
        return {"KeyConditionExpression": "pk = :p", "ExpressionAttributeValues": {":p": item_key(number)["pk"]}}

    def replacement(number: int) -> dict[str, Any]:
        item = {**item_key(number), "v": {"S": UNIQUE_TEXT + VALUE[len(UNIQUE_TEXT) :]}}
        return {"Item": item, "ConditionExpression": "attribute_exists(pk)"}

    return {
        "PutItem": [put_item_request("plain", number) for number in range(KEYS)],
        "GetItem": for_each_item("GetItem", lambda number: {"Key": item_key(number)}),
        "Query": for_each_item("Query", partition),
        "UpdateItem with SET": update("SET w = :v", {"S": UNIQUE_TEXT}),
        "UpdateItem with ADD": update("ADD n :v", {"N": "1"}),
        "PutItem with a condition": for_each_item("PutItem", replacement),
    }


async def take_turns(
    workloads: Mapping[str, tuple[Store, list[bytes]]], clients: int, options: argparse.Namespace
) -> dict[str, list[Turn]]:
    turns: dict[str, list[Turn]] = {name: [] for name in workloads}
    for round_number in range(options.rounds):
        for name in reversed([*workloads]) if round_number % 2 else workloads:
            store, requests = workloads[name]
            began_s, used_s = time.monotonic(), sum(map(cpu_s, store.pids))
            done = await send_all(store.addresses, requests, options.seconds, clients)
            rate = done / (time.monotonic() - began_s)
            await asyncio.sleep(SETTLE_S)
            turns[name].append(Turn(rate, 1e6 * (sum(map(cpu_s, store.pids)) - used_s) / done))
    return turns


async def compare_stores(stores: Mapping[str, Store], clients: int, options: argparse.Namespace) -> None:
    others = [name for name in stores if name != OURS]
    rows = []
    for operation, requests in requests_by_operation().items():
        turns = await take_turns({name: (store, requests) for name, store in stores.items()}, clients, options)
        row = [operation, *[f"{statistics.median(values):,.0f}" for values in zip(*turns[OURS], strict=True)]]
        for other in others:
            pairs = list(zip(turns[OURS], turns[other], strict=True))
            row.append(f"{statistics.median(ours.rate / theirs.rate for ours, theirs in pairs):.2f}")
            row.append(f"{statistics.median(ours.cpu_us / theirs.cpu_us for ours, theirs in pairs):.2f}")
        rows.append(row)
    ratios = [f"{what} / {other}" for other in others for what in ("rate", "processor time")]
    say_table([f"connections: {clients}", "a second", "processor time, µs", *ratios], rows)


async def compare_with_http(ours: Store, clients: int, options: argparse.Namespace) -> None:
    operations = requests_by_operation()
    workloads = {name: (ours, operations[name]) for name in ("PutItem", "GetItem")}
    for bucket, kind in (("native", "conflicts=none"), ("other", "always-writable")):
        paths = [f"/v1/buckets/{bucket}/keys/k{number}" for number in range(KEYS)]
        workloads[f"HTTP put, {kind}"] = ours, [encode_http_request("PUT", path, VALUE) for path in paths]
        workloads[f"HTTP get, {kind}"] = ours, [encode_http_request("GET", path) for path in paths]
        await send_all(ours.addresses, workloads[f"HTTP put, {kind}"][1])
    for name, turns in (await take_turns(workloads, clients, options)).items():
        rate, cpu_us = map(statistics.median, zip(*turns, strict=True))
        say(f"{name}: {rate:.0f}/s, {cpu_us:.0f} µs of the nodes' processors")


async def time_queries(addresses: list[str], items: int) -> None:
    index = {
        "IndexName": "by_g",
        "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    sizes = {"small": items, "large": 10 * items}
    for table, size in sizes.items():
        await send_all(addresses, [create_table_request(table, GlobalSecondaryIndexes=[index])])
        await send_all(addresses, [put_item_request(table, number) for number in range(size)])
    for what, name, attribute in (("the table", None, "pk"), ("a global index", "by_g", "g")):
        times: dict[str, list[float]] = {table: [] for table in sizes}
        async with open_http_connection(addresses[0]) as ask:
            for turn, (table, size) in itertools.product(range(QUERIES), sizes.items()):
                condition = {
                    "KeyConditionExpression": f"{attribute} = :p",
                    "ExpressionAttributeValues": {":p": item_key(turn * 7919 % size)["pk"]},
                }
                began_s = time.monotonic()
                await ask(encode_dynamodb_request("Query", TableName=table, IndexName=name, **condition))
                times[table].append(time.monotonic() - began_s)
        for table, size in sizes.items():
            say(f"Query of {what} for 10 of {size} items: {1000 * statistics.median(times[table]):.1f} ms")


async def time_stream(addresses: list[str], count: int) -> None:
    """Measure the time from a put until a reader at another node gets its stream record, while all clients write."""
    delays: list[float] = []

    async def write(client: int) -> None:
        async with open_http_connection(addresses[client % 3]) as put:
            for number in range(client, count, CLIENTS):
                await put(
                    encode_dynamodb_request(
                        "PutItem", TableName="streamed", Item={**item_key(number), "at": {"N": str(time.monotonic())}}
                    )
                )

    async with open_http_connection(addresses[0]) as ask:

        async def read(operation: str, **request: Any) -> Any:
            return json.loads(await ask(encode_dynamodb_request(operation, "DynamoDBStreams", **request)))

        created = await ask(
            create_table_request("streamed", StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"})
        )
        arn = json.loads(created)["TableDescription"]["LatestStreamArn"]
        (shard,) = (await read("DescribeStream", StreamArn=arn))["StreamDescription"]["Shards"]
        start = await read("GetShardIterator", StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="LATEST")
        iterator, began_s = start["ShardIterator"], time.monotonic()
        writers = asyncio.gather(*map(write, range(CLIENTS)))
        while len(delays) < count:
            await asyncio.sleep(0.02)
            page = await read("GetRecords", ShardIterator=iterator)
            iterator = page["NextShardIterator"]
            delays += [time.monotonic() - float(one["dynamodb"]["NewImage"]["at"]["N"]) for one in page["Records"]]
        await writers
    rate, late_s = count / (time.monotonic() - began_s), sorted(delays)[count * 99 // 100]
    say(f"PutItem with a stream of one shard: {rate:.0f}/s; in the stream after {1000 * late_s:.0f} ms at p99")


def start_quorate(python: str, stack: ExitStack, durability: str = "fsync") -> Store:
    cluster = stack.enter_context(installed_cluster(python))
    cluster.command("bucket", "set", "--defaults", f"durability={durability}")
    with Link(cluster.addresses[0]) as link:
        link.command("KV.BUCKET", "native", "conflicts=none")
    ports = [int(address.rpartition(":")[2]) + HTTP_PORT_OFFSET for address in cluster.addresses]
    return Store([f"127.0.0.1:{port}" for port in ports], cluster.pids)


def start_dynalite(program: Path, stack: ExitStack) -> Store:
    folder, port = stack.enter_context(tempfile.TemporaryDirectory()), free_base_port(1) + 1
    settings = ["--host", "127.0.0.1", "--port", str(port), "--path", folder, "--createTableMs", "0"]
    process = stack.enter_context(subprocess.Popen(["node", program, *settings], stdout=subprocess.PIPE))
    stack.callback(process.terminate)
    assert process.stdout is not None and process.stdout.readline(), "dynalite reports that it listens"
    return Store([f"127.0.0.1:{port}"], [process.pid])


async def measure(stores: Mapping[str, Store], options: argparse.Namespace) -> None:
    parts, ours = options.only.split(","), stores[OURS]
    for store in stores.values():
        await send_all(store.addresses, [create_table_request("plain")])
        await send_all(store.addresses, [put_item_request("plain", number) for number in range(KEYS)])
    for clients in map(int, options.clients.split(",")):
        if "requests" in parts:
            await compare_stores(stores, clients, options)
        if "http" in parts:
            await compare_with_http(ours, clients, options)
    if "queries" in parts:
        await time_queries(ours.addresses, options.items)
    if "stream" in parts:
        await time_stream(ours.addresses, options.items)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="turns of each workload")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a turn")
    parser.add_argument("--clients", default="32", help="numbers of connections, separated by commas")
    parser.add_argument("--items", type=int, default=1_500, help="items in the smaller table, and in the stream")
    parser.add_argument("--baseline", help="the Python of an earlier release's installation")
    parser.add_argument("--dynalite", type=Path, help="dynalite's cli.js, from `npm install dynalite`")
    parser.add_argument("--only", default="requests,http,queries,stream", help="the parts to run")
    options = parser.parse_args()
    with ExitStack() as stack:
        stores = {OURS: start_quorate(sys.executable, stack)}
        if options.baseline:
            stores["baseline"] = start_quorate(options.baseline, stack)
        if options.dynalite:
            stores["dynalite"] = start_dynalite(options.dynalite, stack)
        asyncio.run(measure(stores, options))


if __name__ == "__main__":
    main()
