"""Reads of `conflicts=none` buckets that stay within the node's region, and so may return old values."""

from __future__ import annotations

from typing import Protocol

from quorate.dynamo.requests import GetReply, GetRequest


class LocalReader(Protocol):
    """A front end gives this to each session whose client accepts old values (`node.consistent.local_reads`)."""

    def get(self, request: GetRequest, reply: GetReply) -> None:
        """Read a copy in this region. Without one, this is an ordinary get."""

    def is_enabled(self, bucket: bytes) -> bool:
        """True if the bucket has `local_reads`, and a local read of it differs from an ordinary one at this node.

        This decides for the requests that were consistent before release 0.14: those of Redis after READONLY, and those
        of DynamoDB without `ConsistentRead`. `bucket` may be `ALL_BUCKETS`.
        """
