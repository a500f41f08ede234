"""boto3, unchanged, against a cluster of real processes."""

from contextlib import suppress
from decimal import Decimal

import pytest
from boto3.dynamodb.conditions import Attr, Key
from botocore.exceptions import WaiterError

from tests.support.clusters.table_cluster import definition, index, item, values
from tests.support.processes.boto_clients import BOTO_SESSION, STREAM_OPTIONS, connection_options, read_stream_records
from tests.support.processes.cluster import Cluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def wait_for_table(cluster: Cluster, node: int) -> None:
    """Wait until the node serves and has the ring with the table's bucket."""
    waiter = BOTO_SESSION.client("dynamodb", **connection_options(cluster, node)).get_waiter("table_exists")

    def exists() -> bool:
        with suppress(WaiterError):
            waiter.wait(TableName="things", WaiterConfig={"MaxAttempts": 1})
            return True
        return False

    eventually(f"n{node} has the table", exists)


def test_boto3_resources_paginators_waiters_and_the_batch_writer_work(shared_cluster: Cluster) -> None:
    resource = BOTO_SESSION.resource("dynamodb", **connection_options(shared_cluster))
    more = {"GlobalSecondaryIndexes": [index("by_g", "g")], **STREAM_OPTIONS}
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
    other = BOTO_SESSION.client("dynamodb", **connection_options(shared_cluster, 2))
    pages = other.get_paginator("scan").paginate(TableName=table.name, PaginationConfig={"PageSize": 7})
    assert [page["Count"] for page in pages] == [7, 7, 7, 7, 2]
    assert len(read_stream_records(shared_cluster, table.latest_stream_arn)) == 30
    other.meta.events.register_first("needs-retry", lambda attempts, **_: 0 if attempts == 1 else None)  # A lost reply.
    increment = {"UpdateExpression": "ADD n :n", "ReturnValues": "UPDATED_NEW", **values(n=1)}
    reply = other.update_item(TableName=table.name, Key=item(pk="p", sk=0), **increment)
    assert (reply["ResponseMetadata"]["RetryAttempts"], reply["Attributes"]) == (1, item(n=1))
    tagged = other.tag_resource(ResourceArn=table.table_arn, Tags=[{"Key": "a", "Value": "b"}])
    assert tagged["ResponseMetadata"]["HTTPHeaders"]["content-length"] == "0"
    table.delete()
    table.wait_until_not_exists()
