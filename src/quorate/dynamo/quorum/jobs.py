"""A *job* is a client's request with its key's partition and replicas. The coordinator passes it from step to step."""

from __future__ import annotations

from quorate.base.keyspace import canonical_name, slot_of_name, storage_key
from quorate.base.limits import SLOTS
from quorate.dynamo.requests import GetReply, GetRequest, PlainPutRequest, PutReply
from quorate.dynamo.ring.view import BucketView


def partition_of(bucket: BucketView, name: bytes, key: bytes) -> int:
    """Hash a key of the bucket `name` to one of the ring's equal partitions (SOSP 2007, §6.2, strategy 3)."""
    return slot_of_name(canonical_name(name, key)) * len(bucket.placements) // SLOTS


class Job:
    """The fields that gets and puts share: the bucket, the storage key, its partition and that partition's replicas."""

    __slots__ = ("bucket", "is_forwarded", "key", "partition", "placement", "timeout_ms")

    def __init__(self, bucket: BucketView, name: bytes, key: bytes, remaining_ms: int) -> None:
        """`remaining_ms` is the time left for a request that another node has forwarded, and otherwise 0."""
        self.bucket = bucket
        self.partition = partition_of(bucket, name, key)
        self.placement = bucket.placements[self.partition]
        self.key = storage_key(self.partition, name, key)
        self.is_forwarded = remaining_ms > 0
        self.timeout_ms = remaining_ms


class Get(Job):
    """A client's get, with its key's replicas and its reply callback. `r` replicas must answer it."""

    __slots__ = ("r", "reply", "request")

    def __init__(self, bucket: BucketView, request: GetRequest, reply: GetReply, remaining_ms: int = 0) -> None:
        super().__init__(bucket, request.bucket, request.key, remaining_ms)
        self.request = request
        self.reply = reply
        self.r = request.r or bucket.r


class Put(Job):
    """A client's put, with its key's replicas and its reply callback. `w` nodes must acknowledge it."""

    __slots__ = ("reply", "request", "size_bytes", "w")

    def __init__(self, bucket: BucketView, request: PlainPutRequest, reply: PutReply, remaining_ms: int = 0) -> None:
        super().__init__(bucket, request.bucket, request.key, remaining_ms)
        self.request = request
        self.reply = reply
        self.w = request.w or bucket.w
        self.size_bytes = len(request.value)
