"""boto3, unchanged, against real nodes."""

from __future__ import annotations

import gzip
import json
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import boto3
import pytest
from boto3.dynamodb.conditions import Attr, Key
from botocore.config import Config
from botocore.exceptions import ClientError, WaiterError

from tests.conftest import Cluster, MakeCluster
from tests.patience import succeeded
from tests.settled import eventually
from tests.unit.api.dynamodb.test_streams import stream
from tests.unit.api.dynamodb.test_transactions import add
from tests.unit.table_cluster import definition, index, item

pytestmark = pytest.mark.integration

_SESSION = boto3.Session(region_name="eu-west-1")


@pytest.fixture(autouse=True)
def no_metadata_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def options(cluster: Cluster, node: int = 1, key_id: str = "any", secret: str = "any") -> dict[str, Any]:
    return {
        "endpoint_url": f"http://{cluster.members[node - 1].http_address}",
        "aws_access_key_id": key_id,
        "aws_secret_access_key": secret,
        "config": Config(proxies={}),
    }


def wait_for_table(cluster: Cluster, node: int) -> None:
    """Until the node serves and has the ring with the table's bucket."""
    waiter = _SESSION.client("dynamodb", **options(cluster, node)).get_waiter("table_exists")

    def exists() -> bool:
        with suppress(WaiterError):
            waiter.wait(TableName="things", WaiterConfig={"MaxAttempts": 1})
            return True
        return False

    eventually(f"n{node} has the table", exists)


def records(cluster: Cluster, arn: str) -> list[Any]:
    streams = _SESSION.client("dynamodbstreams", **options(cluster, 2))
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    return streams.get_records(ShardIterator=start["ShardIterator"])["Records"]


def compress(params: dict[str, Any], **_: Any) -> None:
    params["body"] = gzip.compress(params["body"])
    params["headers"]["Content-Encoding"] = "gzip"


def test_resources_paginators_waiters_and_the_batch_writer(shared_cluster: Cluster) -> None:
    resource = _SESSION.resource("dynamodb", **options(shared_cluster))
    more = {"GlobalSecondaryIndexes": [index("by_g", "g")], **stream()}
    table = resource.create_table(**definition({"pk": "S", "sk": "N", "g": "S"}, **more))
    table.wait_until_exists()
    wait_for_table(shared_cluster, 2)
    items = [{"pk": "p", "sk": Decimal(number), "g": "ab"[number % 2], "set": {b"\0"}} for number in range(30)]
    with table.batch_writer() as batch:
        for one in items:
            batch.put_item(one)
    assert table.query(KeyConditionExpression=Key("pk").eq("p") & Key("sk").lt(3))["Items"] == items[:3]
    assert table.query(IndexName="by_g", KeyConditionExpression=Key("g").eq("a"), Select="COUNT")["Count"] == 15
    with pytest.raises(resource.meta.client.exceptions.ConditionalCheckFailedException):
        table.put_item(Item=items[0], ConditionExpression=Attr("pk").not_exists())
    other = _SESSION.client("dynamodb", **options(shared_cluster, 2))
    pages = other.get_paginator("scan").paginate(TableName=table.name, PaginationConfig={"PageSize": 7})
    assert [page["Count"] for page in pages] == [7, 7, 7, 7, 2]
    assert len(records(shared_cluster, table.latest_stream_arn)) == 30
    other.meta.events.register_first("needs-retry", lambda attempts, **_: 0 if attempts == 1 else None)  # A lost reply.
    reply = other.update_item(**add("p", 1, Key=item(pk="p", sk=0), ReturnValues="UPDATED_NEW")["Update"])
    assert (reply["ResponseMetadata"]["RetryAttempts"], reply["Attributes"]) == (1, item(n=1))
    tagged = other.tag_resource(ResourceArn=table.table_arn, Tags=[{"Key": "a", "Value": "b"}])
    assert tagged["ResponseMetadata"]["HTTPHeaders"]["content-length"] == "0"
    table.delete()
    table.wait_until_not_exists()


@pytest.mark.slow
def test_exports_of_dynamodb_and_of_quorate_are_imported(shared_cluster: Cluster, tmp_path: Path) -> None:
    client = _SESSION.client("dynamodb", **options(shared_cluster))
    client.create_table(**definition(TableName="loaded"))
    items, file = [item(pk="Zoë", n=1.5, l=[None, {1, 2}]), item(pk=1)], tmp_path / "items.json"
    file.write_text("".join(json.dumps({"Item": one}) + "\n" for one in items))
    assert json.loads(shared_cluster.cli("import", "dynamodb.loaded", str(file), "--json").stdout)["rejected"] == 1
    assert client.scan(TableName="loaded")["Items"] == items[:1]
    assert shared_cluster.cli("import", "plain", str(file), "--key", "pk").returncode == 0
    assert json.loads(shared_cluster.cli("get", "plain", "Zoë").stdout) == {"pk": "Zoë", "n": 1.5, "l": [None, [1, 2]]}
    assert shared_cluster.cli("export", "dynamodb.loaded", str(tmp_path / "export")).returncode == 0
    succeeded(shared_cluster, "bucket", "set", "dynamodb.copy", "conflicts=none")
    assert shared_cluster.cli("import", "dynamodb.copy", str(tmp_path / "export")).returncode == 0
    assert client.get_item(TableName="copy", Key=item(pk="Zoë"))["Item"] == items[0]


@pytest.mark.slow
def test_with_a_password_only_requests_that_a_user_has_signed_are_answered(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, engine="memory", password="the cluster's password")

    def user(*arguments: str) -> bytes:
        done = cluster.cli("user", *arguments, "--password", "the cluster's password", "--json")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refusal(key_id: str, secret: str, name: str = "things") -> str:
        with pytest.raises(ClientError) as refused:
            _SESSION.client("dynamodb", **options(cluster, 1, key_id, secret)).scan(TableName=name)
        return refused.value.response["Error"]["Code"]

    user("set", "shop", "--write", "dynamodb.things")
    key = json.loads(user("access-key", "shop"))
    key_id, secret = key["access_key_id"], key["secret_access_key"]
    client = _SESSION.client("dynamodb", **options(cluster, 1, key_id, secret))
    client.create_table(**definition())
    client.put_item(TableName="things", Item=item(pk="é"))
    client.meta.events.register("before-call.dynamodb.GetItem", compress)
    assert client.get_item(TableName="things", Key=item(pk="é"))["Item"] == item(pk="é")
    assert refusal("any", "any") == "UnrecognizedClientException"
    assert refusal(key_id, "wrong") == "InvalidSignatureException"
    assert refusal(key_id, secret, "other") == "AccessDeniedException"
    rotated = cluster.cli("secret", "rotate", "--password", "the cluster's password")
    assert rotated.returncode == 0, rotated.stderr
    assert refusal(key_id, secret) == "UnrecognizedClientException"
    key = json.loads(user("access-key", "shop"))
    key_id, secret = key["access_key_id"], key["secret_access_key"]
    assert refusal(key_id, secret, "other") == "AccessDeniedException"
    user("delete", "shop")
    assert refusal(key_id, secret) == "UnrecognizedClientException"


@pytest.mark.slow
def test_a_loaded_table_reuses_no_position_of_its_stream(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(2, patient=True)
    client = _SESSION.client("dynamodb", **options(cluster))
    old = client.create_table(**definition(**stream()))["TableDescription"]["LatestStreamArn"]
    bucket, backups, export = "dynamodb.things", str(tmp_path / "backups"), str(tmp_path / "things.jsonl")
    client.put_item(TableName="things", Item=item(pk="saved"))
    succeeded(cluster, "backup", backups)
    succeeded(cluster, "export", bucket, export)
    client.put_item(TableName="things", Item=item(pk="undone"))

    def keys(arn: str) -> list[str]:
        return [record["dynamodb"]["Keys"]["pk"]["S"] for record in records(cluster, arn)]

    def check_new_stream() -> None:
        new = client.describe_table(TableName="things")["Table"]["LatestStreamArn"]
        client.put_item(TableName="things", Item=item(pk="later"))
        assert (keys(old), keys(new)) == (["saved"], ["later"])

    succeeded(cluster, "restore", backups, "--replace")
    check_new_stream()
    succeeded(cluster, "bucket", "rollback", bucket)
    assert keys(old) == ["saved", "undone"]
    for command in (("restore", backups, "--replace", "--bucket", bucket), ("bucket", "load", bucket, export)):
        succeeded(cluster, *command)
        check_new_stream()
    for command in (("restore", backups, "--bucket", bucket), ("import", bucket, export)):
        client.delete_table(TableName="things")
        succeeded(cluster, *command)
        check_new_stream()
