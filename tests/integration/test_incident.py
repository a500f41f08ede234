"""A bad release damages keys of every kind on hosts with workers, and good writes go on during the repair."""

import json
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from redis import Redis

from tests.integration.restoring import next_second
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports

pytestmark = [pytest.mark.integration, pytest.mark.slow]
TABLE = "dynamodb.products"
BUCKETS = ("plain", "strict", "mortal", "hashes", "strict-hashes", TABLE)
KEYS = [(bucket, f"p{number}") for bucket in BUCKETS for number in range(80)]
DAMAGED, UNDAMAGED = KEYS[::2], KEYS[1::2]
PRICE, TTL_S = 7, 3_600


class Shop:
    """Stores each product's price and sales. A sale is an increment, or in a string a write of the whole product."""

    def __init__(self, cluster):
        self._db = Redis("127.0.0.1", cluster.port(2), protocol=2, socket_timeout=EVENT_TIMEOUT_S)
        self._tables = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
        self._tables.create_table(
            TableName="products", KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}], BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        )  # fmt: skip
        self.sales = Counter()

    def set_price(self, bucket, key, price):
        if bucket == TABLE:
            self._update_item(key, "SET price = :n", price)
        elif bucket.endswith("hashes"):
            self._db.hset(f"{bucket}:{key}", "price", price)
        else:
            product = json.dumps({"price": price, "sales": self.sales[bucket, key]})
            self._db.set(f"{bucket}:{key}", product, ex=TTL_S if bucket == "mortal" else None)

    def sell(self, bucket, key):
        self.sales[bucket, key] += 1
        if bucket == TABLE:
            self._update_item(key, "ADD sales :n", 1)
        elif bucket.endswith("hashes"):
            self._db.hincrby(f"{bucket}:{key}", "sales")
        else:
            self.set_price(bucket, key, PRICE)

    def read(self, bucket, key):
        """Return the price and the sales."""
        if bucket == TABLE:
            item = self._tables.get_item(TableName="products", Key={"id": {"S": key}}, ConsistentRead=True)["Item"]
            return int(item["price"]["N"]), int(item.get("sales", {"N": 0})["N"])
        if bucket.endswith("hashes"):
            return tuple(int(one or 0) for one in self._db.hmget(f"{bucket}:{key}", "price", "sales"))
        assert (self._db.ttl(f"{bucket}:{key}") > 0) == (bucket == "mortal")
        return tuple(json.loads(self._db.get(f"{bucket}:{key}")).values())

    def _update_item(self, key, expression, number):
        values = {":n": {"N": str(number)}}
        self._tables.update_item(
            TableName="products", Key={"id": {"S": key}}, UpdateExpression=expression, ExpressionAttributeValues=values
        )


def test_three_commands_repair_or_list_every_damaged_key_and_lose_no_good_write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder, release_stopped, done = str(tmp_path / "backups"), threading.Event(), threading.Event()

    def sell():
        while not done.wait(0.01):
            is_damaged = release_stopped.is_set() and random.random() < 0.2
            shop.sell(*random.choice(DAMAGED if is_damaged else UNDAMAGED))

    plan = plan_on_free_ports(tmp_path / "hosts", nodes=3, workers=2)
    with closing(Cluster(plan, patient=True)) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.start()
        for bucket in ("strict", "strict-hashes"):
            cluster.output("bucket", "set", bucket, "conflicts=none")
        shop = Shop(cluster)
        cluster.output("backup", folder, "--history")
        for name in KEYS:
            shop.set_price(*name, PRICE)
            shop.sell(*name)
        selling = pool.submit(sell)
        try:
            start = next_second()
            for name in DAMAGED:
                shop.set_price(*name, 0)
            window = ("--written-between", str(start), str(next_second()))
            release_stopped.set()

            lines = cluster.output("diff", folder, *window, "--json").decode().splitlines()
            bad = [line for line in lines if int(json.loads(line)["after"]["price"]) == 0]
            assert len(lines) > len(bad) == len(DAMAGED)
            Path("bad.jsonl").write_text("\n".join(bad))
            result = cluster.document("restore", folder, "--keys-from", "bad.jsonl", *window, code=9)
        finally:
            done.set()
        selling.result()

        products = {name: shop.read(*name) for name in KEYS}
    assert {name: sales for name, (_, sales) in products.items()} == shop.sales
    assert all(one["overwrite"] for one in result["buckets"]) and result["keys"] + result["left"] == len(DAMAGED)
    left = {(one["bucket"], one["key"]) for one in map(json.loads, Path(result["left_file"]).read_text().splitlines())}
    listed = {
        (one["bucket"], one["before"]["id"] if one["bucket"] == TABLE else one["key"])
        for one in map(json.loads, bad)
        if (one["bucket"], one["key"]) in left
    }
    assert {name for name, (price, _) in products.items() if price != PRICE} <= listed
    assert all(shop.sales[name] > 1 for name in listed)
