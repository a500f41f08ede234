"""Traces: which buckets hold the effect of a transaction on several keys.

A transaction is half-applied only if some remaining key has its effect. So the trace travels with the effect: an intent
or a mark leaves it in the register, and every later version inherits it. A node notes the bucket of each trace that it
stores (`node.transactions.traced_buckets`). `node.transactions.partial_transactions` uses the notes when members are
given up.

Rejected: a flag for each bucket in the ring (a bucket's first transaction would need a majority of all members);
looking for intents and marks (a copy can miss both, and get the result by repair).
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from quorate.base.keyspace import split_storage_key
from quorate.base.ranges import COUNT_MAX, Bucket, Count
from quorate.dynamo.versions.record_types import Pending, Trace

TRACED_BUCKETS_MAX: Final = 1_000
"""Of one node's notes. With more, all buckets count as traced."""

# The bits of a trace. `node.consensus.registers` has a third, which only the encoding uses.
WRITTEN: Final = 1
"""A transaction wrote this key together with others."""
ACROSS_BUCKETS: Final = 2
"""Some of those were in another bucket."""
ANY: Final = WRITTEN | ACROSS_BUCKETS


class Traces(msgspec.Struct, frozen=True, array_like=True):
    """The notes of one node."""

    buckets: Annotated[dict[Bucket, Trace], msgspec.Meta(max_length=TRACED_BUCKETS_MAX)] = {}
    """By stored bucket."""
    all_before: Count = 0
    """Every bucket epoch with a lower id may have any trace."""
    emptied: Count = 0
    """In a reply: the node had lost its disk by this ring version (`node.transactions.emptied_check`). 0: not
    emptied."""


UNKNOWN_TRACES: Final = Traces({}, COUNT_MAX)


def trace_left_by(pending: Pending, key: bytes) -> int:
    """The trace that an intent and marks leave under this storage key. A transaction that writes one key leaves none.

    An intent names only the primary. If that is in the same bucket, its mark shows the other buckets.
    """
    others = [name[0] for mark in pending.marks for name in mark.keys]
    if pending.intent is not None and pending.intent.write:
        others.append(pending.intent.primary[0])
    if not others:
        return 0
    return WRITTEN if others.count(split_storage_key(key)[1]) == len(others) else ANY
