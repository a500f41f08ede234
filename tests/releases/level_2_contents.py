"""What releases store from feature level 2: pages, streams, transactions, bucket generations, indexes and tables."""

from __future__ import annotations

import json
from contextlib import closing

import boto3
import botocore.config

from tests.releases.deployment import Deployment
from tests.releases.installed import CURRENT, Release
from tests.settled import eventually

KINDS = ("types", "locks")
"""An always-writable bucket and a `conflicts=none` bucket."""
SCORES = {f"member {number}".encode(): number for number in range(600)}
"""Enough for several pages."""
ITEM = {"id": {"S": "a"}, "day": {"N": "7"}, "total": {"N": "19.9"}, "tags": {"SS": ["new"]}}
KEY = {name: ITEM[name] for name in ("id", "day")}


class Level2Contents:
    """Stores the contents with `release` when it is created."""

    def __init__(self, nodes: Deployment, release: Release) -> None:
        for price in ("old", "new"):
            (nodes.path / "prices.csv").write_text(f"sku,price\nmilk,{price}\n")
            nodes.run(release, "bucket", "load", "prices", "prices.csv", "--key", "sku")
        nodes.run(release, "index", "create", "people", "by_city", "city")
        nodes.run(release, "user", "set", "tables", "--write", "dynamodb.*", QUORATE_NEW_PASSWORD="a-long-password")
        with nodes.redis(1) as db:
            for bucket in KINDS:
                db.zadd(f"{bucket}:ranking", SCORES)
                db.hset(f"{bucket}:fields", mapping=SCORES)
                db.hincrby(f"{bucket}:fields", "member 5", 10)
            db.rpush("locks:queue", *SCORES)
            for number in (1, 2):
                db.xadd("locks:events", {"number": number}, id=f"{number}-0")
            db.xgroup_create("locks:events", "workers", id="0")
            db.xreadgroup("workers", "first", {"locks:events": ">"}, count=1)
            db.pipeline().set("locks:from", 70).set("locks:to", 30).execute()
            db.hset("people:ann", "city", "Oslo")
            db.set("dropped:key", "gone")
        nodes.run(release, "bucket", "delete", "dropped", "--yes")
        with tables(nodes) as dynamodb:
            dynamodb.create_table(
                TableName="orders",
                BillingMode="PAY_PER_REQUEST",
                AttributeDefinitions=[
                    {"AttributeName": "id", "AttributeType": "S"},
                    {"AttributeName": "day", "AttributeType": "N"},
                ],
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "day", "KeyType": "RANGE"}],
            )
            dynamodb.put_item(TableName="orders", Item=ITEM)

    def check(self, nodes: Deployment, node: int) -> None:
        with nodes.redis(node) as db:
            for bucket in KINDS:
                assert db.zrange(f"{bucket}:ranking", 0, -1, withscores=True) == list(SCORES.items())
                assert (db.hlen(f"{bucket}:fields"), db.hget(f"{bucket}:fields", "member 5")) == (len(SCORES), b"15")
            assert db.lrange("locks:queue", 0, -1) == list(SCORES)
            assert (db.xlen("locks:events"), db.xpending("locks:events", "workers")["pending"]) == (2, 1)
            assert db.mget("locks:from", "locks:to", "dropped:key") == [b"70", b"30", None]
            assert json.loads(db.get("prices:milk"))["price"] == "new"
        query = ("index", "query", "people", "by_city", "Oslo")
        eventually("the index finds the key", lambda: "ann" in nodes.attempt(CURRENT, *query, node=node).stdout)
        with tables(nodes, node) as dynamodb:
            assert dynamodb.get_item(TableName="orders", Key=KEY, ConsistentRead=True)["Item"] == ITEM

    def check_changes(self, nodes: Deployment) -> None:
        with nodes.redis(1) as db:
            for bucket in KINDS:
                assert db.zadd(f"{bucket}:ranking", {"between": 2.5}) == 1
                assert db.zrank(f"{bucket}:ranking", "between") == 3
            assert db.lmove("locks:queue", "locks:taken") == b"member 0"
            assert db.xack("locks:events", "workers", "1-0") == 1
        with tables(nodes) as dynamodb:
            assert dynamodb.delete_item(TableName="orders", Key=KEY, ReturnValues="ALL_OLD")["Attributes"] == ITEM


def tables(nodes: Deployment, node: int = 1):
    """A client of DynamoDB's API. It asks for the access key each time, because a restore changes it."""
    with nodes.redis(node) as db:
        key = json.loads(db.execute_command("KV.USER", "ACCESSKEY", "tables"))
    client = boto3.client(
        "dynamodb",
        endpoint_url=f"http://127.0.0.1:{nodes.port + 100 + node}",
        region_name="us-east-1",
        aws_access_key_id=key["access_key_id"],
        aws_secret_access_key=key["secret_access_key"],
        config=botocore.config.Config(proxies={}),
    )
    return closing(client)
