"""Prepares the data before a run, and reads all written keys after it."""

import json
from collections import Counter
from typing import Any, Final

from quorate_testing.sim.base.history import OK
from quorate_testing.sim.peak.connections import Connection, Message, pipeline
from quorate_testing.sim.peak.crowd import World
from quorate_testing.sim.peak.front_ends import Protocol
from quorate_testing.sim.peak.patient import TAKEN_JOBS, WAITING_JOBS
from quorate_testing.sim.peak.requests import FIXED_VALUE, dynamodb_request

GROUPS_BUCKET: Final = "groups"
_KEYS_PER_READ: Final = 200
_KEYS_FOR_ALL_GROUPS: Final = 40
_TABLE_DEFINITION: Final = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}


async def _ask(world: World, message: Message, protocol: Protocol = "redis") -> list[Any]:
    """Repeat a message until all its replies are successes."""
    while True:
        connection = Connection(world.front_ends, world.pick_node(), protocol)
        replies = await connection.ask(message)
        connection.close()
        if all(world.keys.outcome(replies, at) == OK for at in range(message.reply_count)):
            return replies
        await world.sleep(500)


async def prepare(world: World, has_table: bool) -> None:
    await _ask(world, pipeline(*[f"SET {key} {FIXED_VALUE}" for key in world.keys.fixed]))
    if has_table:
        await _ask(world, dynamodb_request("CreateTable", _TABLE_DEFINITION), "http")


async def use_every_group(world: World) -> None:
    """Write to each replica group through each node, because only a request makes a voter take the lead."""
    for number in list(world.front_ends.servers):
        connection = Connection(world.front_ends, number, "redis")
        await connection.ask(pipeline(*[f"SET {GROUPS_BUCKET}:{key} 1" for key in range(_KEYS_FOR_ALL_GROUPS)]))
        connection.close()


async def audit(world: World, taken_jobs: list[bytes]) -> None:
    ledger = world.keys.ledger
    counts: dict[str, int] = {}
    for keys in _in_batches(list(ledger.writes["strings"])):
        (values,) = await _ask(world, pipeline(f"MGET {' '.join(keys)}"))
        counts |= {key: int(value or 0) for key, value in zip(keys, values, strict=True)}
    ledger.audit("strings", counts)
    for keys in _in_batches(list(ledger.writes["siblings"])):
        replies = await _ask(world, pipeline(*[f"KV.GET {key}" for key in keys]))
        counts |= {key: len(reply[1]) for key, reply in zip(keys, replies, strict=True)}
    ledger.audit("siblings", counts)
    if ledger.writes["items"]:
        ledger.audit("items", await _scan_table(world))
    waiting, taken = await _ask(world, pipeline(f"LRANGE {WAITING_JOBS} 0 -1", f"LRANGE {TAKEN_JOBS} 0 -1"))
    ledger.audit("jobs", Counter([job.decode() for job in waiting + taken]))
    if wrong := Counter(taken_jobs) - Counter(taken):
        ledger.report("once", f"the worker got these jobs more often than they were moved: {list(wrong)}")


def _in_batches(keys: list[str]) -> list[list[str]]:
    return [keys[at : at + _KEYS_PER_READ] for at in range(0, len(keys), _KEYS_PER_READ)]


async def _scan_table(world: World) -> dict[str, int]:
    counts: dict[str, int] = {}
    request: dict[str, Any] = {"ConsistentRead": True, "Limit": _KEYS_PER_READ}
    while True:
        (response,) = await _ask(world, dynamodb_request("Scan", request), "http")
        page = json.loads(response.body)
        counts |= {item["id"]["S"]: int(item["visits"]["N"]) for item in page["Items"]}
        if "LastEvaluatedKey" not in page:
            return counts
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
