"""A *job* is a client's request with its key's partition and replicas. The coordinator passes it from step to step."""

from typing import Generic, TypeVar

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.keyspace import canonical_name, slot_of_name, storage_key
from quorate.base.limits import SLOTS
from quorate.dynamo.requests import GetReply, GetRequest, PutEnvelope, PutReply
from quorate.dynamo.ring.view import BucketView


def partition_of(bucket: BucketView, name: bytes, key: bytes) -> int:
    """Hash a key of the bucket `name` to one of the ring's equal partitions (SOSP 2007, §6.2, strategy 3)."""
    return slot_of_name(canonical_name(name, key)) * len(bucket.placements) // SLOTS


class Job:
    """The fields that gets and puts share: the bucket, the storage key, its partition and that partition's replicas."""

    __slots__ = ("bucket", "is_routed", "key", "limit", "partition", "placement", "timeout_ms")

    def __init__(self, bucket: BucketView, name: bytes, key: bytes, limit: Limit) -> None:
        self.bucket = bucket
        self.partition = partition_of(bucket, name, key)
        self.placement = bucket.placements[self.partition]
        self.key = storage_key(self.partition, name, key)
        self.limit = limit
        self.is_routed = limit.origin != CLIENT
        """True if this node has already been chosen as the coordinator."""
        self.timeout_ms = 0
        """The time that was left of `limit` when the current step began."""


class Get(Job):
    """A client's get, with its key's replicas and its reply callback. `r` replicas must answer it."""

    __slots__ = ("r", "reply", "request")

    def __init__(self, bucket: BucketView, request: GetRequest, reply: GetReply, limit: Limit) -> None:
        super().__init__(bucket, request.bucket, request.key, limit)
        self.request = request
        self.reply = reply
        self.r = request.r or bucket.r


R_co = TypeVar("R_co", bound=PutEnvelope, covariant=True)
"""Declared covariant, because a job's request is only ever replaced by one of the same kind."""


class Put(Job, Generic[R_co]):  # noqa: UP046 (the new syntax cannot declare variance)
    """A client's write, with its key's replicas and its reply callback. `w` nodes must acknowledge it."""

    __slots__ = ("reply", "request", "size_bytes", "w")

    def __init__(self, bucket: BucketView, request: R_co, reply: PutReply, limit: Limit, size_bytes: int = 0) -> None:
        super().__init__(bucket, request.bucket, request.key, limit)
        self.request = request
        self.reply = reply
        self.w = request.w or bucket.w
        self.size_bytes = size_bytes
        """The size of the data that it writes."""


type AnyPut = Put[PutEnvelope]
