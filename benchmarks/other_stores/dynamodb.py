"""Compare DynamoDB's API with Quorate's own HTTP API and with dynalite.

    python -m benchmarks.other_stores.dynamodb [--rounds 5] [--seconds 1.5] [--items 1500]
        [--dynalite node_modules/dynalite/cli.js]

Three nodes (rocksdb), and clients that send one request at a time. The workloads take turns. Prints the median rate of
each, the time of a Query in two tables whose sizes differ tenfold, and how soon a change appears in the stream. "HTTP
put" and "HTTP get" use a `conflicts=none` bucket, as a table does.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import cpu_s, free_base_port, running_cluster, say
from quorate.cli.connections.link import Link

CLIENTS = 16
KEYS = 800
QUERIES = 100
VALUE = "v" * 100
INVOCATION_ID_PLACEHOLDER = b"0" * 36
INVOCATION_IDS = itertools.count()
SIGNATURE_HEADERS = (
    "X-Amz-Date: 20260101T000000Z\r\nContent-Type: application/x-amz-json-1.0\r\nAuthorization: AWS4-HMAC-SHA256 "
    "Credential=any/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0\r\n"
)


def encode_http_request(method: str, path: str, body: str = "", headers: str = "") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()


def encode_dynamodb_request(operation: str, service: str = "DynamoDB", **request: Any) -> bytes:
    attempt = f"amz-sdk-invocation-id: {INVOCATION_ID_PLACEHOLDER.decode()}\r\namz-sdk-request: attempt=1\r\n"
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
        writer.write(
            request.replace(INVOCATION_ID_PLACEHOLDER, b"%036d" % next(INVOCATION_IDS), 1)
        )  # As in an SDK, each request has its own id.
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        body = await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r")[0] or 0))
        if head[9:10] != b"2":
            raise SystemExit(f"{address} has refused a request: {body!r}")
        return body

    yield ask
    writer.close()


async def send_all(addresses: Sequence[str], requests: Sequence[bytes], seconds: float = 0) -> int:
    """Send each request once, and then repeat them until `seconds` have passed. Returns how many were answered."""
    ends_s = time.monotonic() + seconds

    async def client(number: int) -> int:
        own, done = requests[number::CLIENTS], 0
        async with open_http_connection(addresses[number % len(addresses)]) as ask:
            while done < len(own) or (own and time.monotonic() < ends_s):
                await ask(own[done % len(own)])
                done += 1
        return done

    return sum(await asyncio.gather(*map(client, range(CLIENTS))))


async def compare_rates(ours: list[str], pids: list[int], dynalite: list[str], rounds: int, seconds: float) -> None:
    puts = [put_item_request("plain", number) for number in range(KEYS)]
    gets = [encode_dynamodb_request("GetItem", TableName="plain", Key=item_key(number)) for number in range(KEYS)]
    paths = [f"/v1/buckets/native/keys/k{number}" for number in range(KEYS)]
    workloads = {
        "HTTP put": (ours, [encode_http_request("PUT", path, VALUE) for path in paths]),
        "PutItem": (ours, puts),
        "HTTP get": (ours, [encode_http_request("GET", path) for path in paths]),
        "GetItem": (ours, gets),
        "HTTP put, always-writable": (
            ours,
            [encode_http_request("PUT", path.replace("native", "other"), VALUE) for path in paths],
        ),
        "HTTP get, always-writable": (
            ours,
            [encode_http_request("GET", path.replace("native", "other")) for path in paths],
        ),
        **({"dynalite PutItem": (dynalite, puts), "dynalite GetItem": (dynalite, gets)} if dynalite else {}),
    }
    for addresses in filter(None, (ours, dynalite)):
        await send_all(addresses, [create_table_request("plain")])
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in workloads}
    for _ in range(rounds):
        for name, (addresses, requests) in workloads.items():
            began_s, used_s = time.monotonic(), sum(map(cpu_s, pids))
            done = await send_all(addresses, requests, seconds)
            results[name].append((done / (time.monotonic() - began_s), (sum(map(cpu_s, pids)) - used_s) / done))
    rates = {name: statistics.median(rate for rate, _ in found) for name, found in results.items()}
    for name, found in results.items():
        cost = f", {1e6 * statistics.median(cost for _, cost in found):.0f} µs of the nodes' processors"
        say(f"{name}: {rates[name]:.0f}/s{cost if workloads[name][0] is ours else ''}")
    for item, value in (("PutItem", "HTTP put"), ("GetItem", "HTTP get")):
        for other in filter(rates.__contains__, (value, f"{value}, always-writable", f"dynalite {item}")):
            say(f"{item} / {other}: {rates[item] / rates[other]:.2f}")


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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="turns of each workload")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a turn")
    parser.add_argument("--items", type=int, default=1_500, help="items in the smaller table, and in the stream")
    parser.add_argument("--dynalite", type=Path, help="dynalite's cli.js, from `npm install dynalite`")
    options, peer, dynalite = parser.parse_args(), None, []
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "cluster", 3) as nodes:
        if options.dynalite:
            port = free_base_port(1) + 1
            settings = [
                "--host",
                "127.0.0.1",
                "--port",
                str(port),
                "--path",
                f"{folder}/dynalite",
                "--createTableMs",
                "0",
            ]
            peer, dynalite = (
                subprocess.Popen(["node", options.dynalite, *settings], stdout=subprocess.PIPE),
                [f"127.0.0.1:{port}"],
            )
            assert peer.stdout is not None and peer.stdout.readline(), "dynalite reports that it listens"
        try:
            with Link(nodes.address()) as link:
                link.command("KV.BUCKET", "native", "conflicts=none")
            addresses, pids = [member.http_address for member in nodes.members], list(map(nodes.pid, (1, 2, 3)))
            asyncio.run(compare_rates(addresses, pids, dynalite, options.rounds, options.seconds))
            asyncio.run(time_queries(addresses, options.items))
            asyncio.run(time_stream(addresses, options.items))
        finally:
            if peer is not None:
                peer.terminate()
                peer.wait()


if __name__ == "__main__":
    main()
