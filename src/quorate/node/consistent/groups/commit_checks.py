"""Decides whether a leader may run a commit (`commits`) or a program batch (`batches`), which use several keys
together."""

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_of_storage_key
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.consistent.proposals import may_have_dropped_completion
from quorate.replica.consensus.tail import Tail
from quorate.values.consensus.next_values import ConsensusValue, Result
from quorate.values.plain.operations import OUTCOME_FORGOTTEN
from quorate.values.request_parts import condition_of
from quorate.values.requests import Delivery
from quorate.values.transactions.intents import Blocked
from quorate.values.transactions.protocol import CommitPart
from quorate.values.versions.contexts import context_of


def log_position_hash(tail: Tail) -> int:
    """Return a nonzero hash that identifies the log's last entry. It changes with every write, change of leader and
    ring change.
    """
    return xxh3_64_intdigest(msgspec.msgpack.encode(tail.last)) >> 1 | 1


def may_commit_together(node: NodeContext, live_buckets: LiveBuckets, key: bytes) -> bool:
    """False if a leader cannot use `key` with other keys now, for example during a conversion or on a full disk."""
    bucket = node.view.bucket_of(key)
    if not bucket.uses_consensus or bucket.converting or node.view.is_loading(bucket_of_storage_key(key)):
        return False
    has_ended = node.view.has_bucket_epochs and live_buckets.has_ended(bucket_of_storage_key(key))
    return not (has_ended or node.read_only_mode.no_growth_reason)


def passes_gate(node: NodeContext, puts: dict[bytes, CommitPart]) -> bool:
    """False if a bucket refuses one of a commit's other puts. With intents, that put then gets its own error."""
    return all(node.gate.refusal(node.view.bucket(put.bucket), put.bucket, put, False) is None for put in puts.values())


def result_without_running(
    node: NodeContext, ring_version: int, delivery: Delivery | None, primary: ConsensusValue
) -> Result | Blocked | None:
    """Return the result of a commit or program that has already run, or cannot run now. None if it must run."""
    if delivery is None:
        return Failure("caller", "a commit has no sequence number, so a retry of it could not be recognised")
    if may_have_dropped_completion(node.view, ring_version, delivery):
        return OUTCOME_FORGOTTEN
    earlier = primary.earlier(delivery)
    if earlier is None and primary.pending is not None and primary.pending.intent is not None:
        return Blocked(primary.pending.intent, None)
    return earlier


def is_outdated(put: CommitPart, value: ConsensusValue) -> bool:
    """True if another transaction holds the key, or if it has changed since the transaction of `put` read it."""
    if value.pending is not None and value.pending.intent is not None:
        return True
    if not condition_of(put):
        return False
    value.delete_if_expired()
    return put.context is None or put.context.clock != context_of(value.record).clock
