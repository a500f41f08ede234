"""`quorate top` names the clients of hot keys in every protocol, and divides the time of their requests."""

import asyncio
from typing import Any

import boto3
import pytest
import redis
from botocore.config import Config

import quorate
from quorate.client import asynchronous
from tests.support.processes.boto_clients import connection_options
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.extended]
REQUESTS = 10


async def read_asynchronously(address: str) -> None:
    async with asynchronous.connect(address, client_name="async-shop") as db:
        for _ in range(REQUESTS):
            await db.bucket("carts").get("hot")


def use_an_item(cluster: Cluster) -> None:
    options = connection_options(cluster)
    options["config"] = options["config"].merge(Config(user_agent_appid="orders-app"))
    dynamodb: Any = boto3.client("dynamodb", region_name="us-east-1", **options)
    dynamodb.create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    for _ in range(REQUESTS):
        dynamodb.put_item(TableName="orders", Item={"id": {"S": "hot-item"}})
        dynamodb.get_item(TableName="orders", Key={"id": {"S": "hot-item"}})


def test_top_names_python_and_dynamodb_clients(cluster: Cluster) -> None:
    address = f"127.0.0.1:{cluster.port()}"
    with redis.Redis(port=cluster.port()) as admin:
        admin.config_set("slowlog-log-slower-than", 0)
    with quorate.connect(address, client_name="sync-shop") as db:
        for _ in range(REQUESTS):
            db.bucket("carts").get("hot")
    asyncio.run(read_asynchronously(address))
    use_an_item(cluster)

    top = cluster.document("top", "--wait", "0", "--limit", "32", node=2)
    names = {hot["key"]: {one["name"] for one in hot["clients"]} for hot in top["hot_keys"]}
    assert names["hot"] == {"sync-shop", "async-shop"}
    assert [found for key, found in names.items() if "hot-item" in key] == [{"orders-app"}]
    assert "orders-app" in [entry["client_name"] for entry in top["slow_commands"]]
    for entry in top["slow_commands"]:
        parts_ms = [part for name, part in entry["parts"].items() if name.endswith("_ms")]
        assert sum(parts_ms) == pytest.approx(entry["duration_ms"])
    text = cluster.output("top", "--wait", "0")
    assert b"sync-shop" in text and b" hot-item " in text
    with pytest.raises(quorate.CallerError):
        quorate.connect(address, client_name="two words")
