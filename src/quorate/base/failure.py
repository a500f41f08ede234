"""The result of a request that failed, as nodes send it to each other and to their front ends."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.base.limits import CHANGES_MAX, MEMBERS_MAX
from quorate.base.ranges import Body, Count, Reason, Text

FailureKind = Literal["caller", "wrong type", "unavailable", "overloaded", "unknown", "stale"]


class Failure(msgspec.Struct, array_like=True, frozen=True, tag=3, gc=False):
    """Why a request failed: `unknown`: it may be done. All others: it is not.

    `stale` is between nodes alone: not done, since the request was placed by an older ring than the answerer's.
    """

    kind: FailureKind
    message: Reason
    missing: Annotated[list[Text], Meta(max_length=MEMBERS_MAX)] = []
    """Names of the replicas that did not answer."""
    retry_after_ms: Count = 0
    taken: Annotated[tuple[Body, ...], Meta(max_length=2 * CHANGES_MAX)] = ()
    """What a pop or GETDEL may have removed. Only the client's node sets it (`node.leases.origin_nodes`)."""
