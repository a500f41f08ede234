"""Parts of DynamoDB requests that several test files send, and Redis commands on the bucket of a table."""

from typing import Any

from quorate.api.resp.server import RespServer
from tests.support.clusters.table_cluster import TABLE, TableCluster, item, values
from tests.support.protocols.resp_session import Session, command

BUCKET = "dynamodb.things"


def call_redis(cluster: TableCluster, *words: str) -> Any:
    session = Session(server=RespServer(cluster.nodes[2], cluster.ports[2], cluster.ports[2]))
    session.connection.data_received(command(*words))
    cluster.until(lambda: session.transport.written)
    return session.replies()[0]


def stream_options(view: str = "NEW_AND_OLD_IMAGES") -> dict[str, Any]:
    return {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": view}}


def increment_entry(key: str, amount: int, **more: Any) -> dict[str, Any]:
    return {
        "Update": {"TableName": TABLE, "Key": item(pk=key), "UpdateExpression": "ADD n :n", **values(n=amount), **more}
    }
