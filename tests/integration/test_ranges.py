"""Ranges of a real cluster, one of whose nodes is down, through every interface."""

import asyncio
import json
from urllib.parse import quote
from urllib.request import urlopen

import pytest

import quorate
import quorate.aio
from tests.support.processes.cluster import MakeCluster

pytestmark = pytest.mark.integration

EVENT_COUNT = 2_500


def test_a_range_read_is_complete_while_a_node_is_down(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, patient=True)

    async def write(numbers: range) -> None:
        async with quorate.aio.connect(cluster.addresses, timeout_ms=10_000) as db:
            events = db.bucket("events")
            await asyncio.gather(*(events.put(f"{{alice}}{number:05}", {"n": number}) for number in numbers))
            await asyncio.gather(*(events.delete(f"{{alice}}{number:05}") for number in numbers if number % 5 == 0))
            await events.put(f"{{bob}}{numbers[0]:05}", "of another user")

    async def latest() -> list[str]:
        async with quorate.aio.connect(cluster.addresses, timeout_ms=10_000) as db:
            return [key async for key, _ in db.bucket("events").range("{alice}", stop="02", reverse=True, limit=3)]

    asyncio.run(write(range(EVENT_COUNT // 2)))
    with quorate.connect(cluster.addresses, timeout_ms=10_000) as db:
        down = int(db.where("events", "{alice}")["preference_list"][0].removeprefix("n"))
    cluster.node(down).kill()
    asyncio.run(write(range(EVENT_COUNT // 2, EVENT_COUNT)))

    expected = [number for number in range(EVENT_COUNT) if number % 5]
    with quorate.connect(cluster.addresses, timeout_ms=10_000) as db:
        found = list(db.bucket("events").range("{alice}"))
        assert [got.value["n"] for _, got in found] == expected
        assert [key for key, _ in found] == [f"{{alice}}{number:05}" for number in expected]
    assert asyncio.run(latest()) == ["{alice}01999", "{alice}01998", "{alice}01997"]

    up = down % 3 + 1
    listed = cluster.cli("keys", "events", "--prefix", "{alice}", "--from", "01996", "--to", "02", node=up)
    assert listed.stdout.decode().split() == ["{alice}01996", "{alice}01997", "{alice}01998", "{alice}01999"]
    backwards = cluster.cli("keys", "events", "--prefix", "{alice}", "--reverse", "--limit", "2", "--json", node=up)
    assert [json.loads(line)["key"] for line in backwards.stdout.splitlines()] == ["{alice}02499", "{alice}02498"]
    refused = cluster.cli("keys", "events", "--prefix", "alice", "--reverse", node=up)
    assert refused.returncode and b"a range needs a prefix that includes a" in refused.stderr

    query = f"prefix={quote('{alice}')}&from=02498&values=true"
    with urlopen(f"http://{cluster.members[up - 1].http_address}/v1/buckets/events/range?{query}") as reply:
        entries = json.load(reply)["entries"]
    assert [json.loads(entry["siblings"][0]["value"])["n"] for entry in entries] == [2498, 2499]
