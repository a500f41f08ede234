"""DynamoDB's tables, and their update records."""

from contextlib import closing

import boto3
import botocore.config

from tests.releases.contents.subject import StoredFeature
from tests.releases.deployment import Deployment

ITEM = {"id": {"S": "a"}, "day": {"N": "7"}, "total": {"N": "19.9"}, "tags": {"SS": ["new"]}}
KEY = {name: ITEM[name] for name in ("id", "day")}
COUNTER_ITEM_KEY = KEY | {"id": {"S": "counted"}}


class Table(StoredFeature):
    level = 2

    def store(self, nodes, release):
        nodes.run(release, "user", "set", "tables", "--write", "dynamodb.*", QUORATE_NEW_PASSWORD="a-long-password")
        with dynamodb_client(nodes) as dynamodb:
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

    def check(self, nodes, node):
        with dynamodb_client(nodes, node) as dynamodb:
            assert dynamodb.get_item(TableName="orders", Key=KEY, ConsistentRead=True)["Item"] == ITEM

    def check_changes(self, nodes):
        with dynamodb_client(nodes) as dynamodb:
            assert dynamodb.delete_item(TableName="orders", Key=KEY, ReturnValues="ALL_OLD")["Attributes"] == ITEM


class RetriedUpdates(StoredFeature):
    """DynamoDB's update records. `Table` must be stored first."""

    level = 9

    def store(self, nodes, release):
        assert count_visit(nodes, 1, "first", attempt=1) == "1"
        assert count_visit(nodes, 1, "second", attempt=1) == "2"

    def check(self, nodes, node):
        assert count_visit(nodes, node, "first", attempt=2) == "1", "the update record answers the retry"

    def check_changes(self, nodes):
        assert count_visit(nodes, 1, "third", attempt=1) == "3"


def dynamodb_client(nodes: Deployment, node: int = 1):
    """A client of DynamoDB's API. It asks for the access key each time, because a restore changes it."""
    key = nodes.ask("KV.USER", "ACCESSKEY", "tables", node=node)
    client = boto3.client(
        "dynamodb",
        endpoint_url=f"http://127.0.0.1:{nodes.port + 100 + node}",
        region_name="us-east-1",
        aws_access_key_id=key["access_key_id"],
        aws_secret_access_key=key["secret_access_key"],
        config=botocore.config.Config(proxies={}),
    )
    return closing(client)


def count_visit(nodes: Deployment, node: int, request_id: str, attempt: int) -> str:
    """Send this attempt at an update that must count once. Returns the count in its reply."""

    def number(request, **_) -> None:
        request.headers.update({"amz-sdk-invocation-id": request_id, "amz-sdk-request": f"attempt={attempt}"})

    with dynamodb_client(nodes, node) as dynamodb:
        dynamodb.meta.events.register("before-send", number)
        reply = dynamodb.update_item(
            TableName="orders",
            Key=COUNTER_ITEM_KEY,
            UpdateExpression="ADD visits :one",
            ExpressionAttributeValues={":one": {"N": "1"}},
            ReturnValues="UPDATED_NEW",
        )
    return reply["Attributes"]["visits"]["N"]
