"""The terms of a transaction on one always-writable key (`node.available.merging.key_transactions`)."""

from enum import IntEnum
from typing import Final

import msgspec

from quorate.base.ranges import Count
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record_types import Context

KEY_HOLD_MS_MAX: Final = 500
"""How long other writes of the key may wait for its commit. It is well below a request's timeout."""


class CommitNeed(IntEnum):
    """Which nodes a commit needs. A transaction has the greatest need among its commands."""

    QUORUM = 0
    """Any `w` nodes. The commit takes the key's lease if it can."""
    MAJORITY = 1
    """The lease of a majority of the key's replicas."""
    FIRST_REGION = 2
    """That, and the lease that excludes other regions (`node.available.leases.first_region`)."""


class KeyState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies what a read has returned. A key expires, and a string's TTL changes, without a new version."""

    version: Context
    expiry_ms: Count | None
    """None if the key is absent."""


def state_of(found: GetResult) -> KeyState:
    expiry_ms = (found.collection or found.siblings[-1]).expiry_ms if found.found else None
    return KeyState(Context(found.context.clock), expiry_ms)
