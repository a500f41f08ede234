"""Reads of `conflicts=none` buckets that stay within the node's region, and so may return old values."""

from typing import Protocol

from quorate.dynamo.requests import GetReply, GetRequest


class Reader(Protocol):
    def get(self, request: GetRequest, reply: GetReply) -> None: ...


class LocalReader(Reader, Protocol):
    """A front end gives this to each session whose client accepts old values (`node.consistent.local_reads`)."""

    def get(self, request: GetRequest, reply: GetReply) -> None:
        """Read a copy in this region. Without one, this is an ordinary get."""

    def covers(self, bucket: bytes) -> bool:
        """True if a local read of the bucket differs from an ordinary one at this node."""

    def is_cut_off(self, bucket: bytes) -> bool:
        """True if this node reaches no majority of the hosts that vote on the bucket's writes."""

    def is_enabled(self, bucket: bytes) -> bool:
        """Like `covers`, but the bucket must have `local_reads` too.

        This decides for the requests that were consistent before release 0.14: those of Redis after READONLY, and those
        of DynamoDB without `ConsistentRead`. `bucket` may be `ALL_BUCKETS`.
        """
