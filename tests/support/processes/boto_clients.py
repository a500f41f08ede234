"""Connects boto3 to the nodes of a cluster under test."""

from typing import Any

import boto3
from botocore.config import Config

from tests.support.processes.cluster import Cluster

BOTO_SESSION = boto3.Session(region_name="eu-west-1")
STREAM_OPTIONS = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}}


def connection_options(cluster: Cluster, node: int = 1, key_id: str = "any", secret: str = "any") -> dict[str, Any]:
    return {
        "endpoint_url": f"http://{cluster.members[node - 1].http_address}",
        "aws_access_key_id": key_id,
        "aws_secret_access_key": secret,
        "config": Config(proxies={}),
    }


def read_stream_records(cluster: Cluster, arn: str, node: int = 2) -> list[Any]:
    streams = BOTO_SESSION.client("dynamodbstreams", **connection_options(cluster, node))
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    return streams.get_records(ShardIterator=start["ShardIterator"])["Records"]
