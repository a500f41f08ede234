"""Migrates a ring from a lower feature level to `MIGRATING_LEVEL`.

No members are running to agree on the new ring, so each converts its own copies: the stored ring, its vote on the next,
and those in cluster files. The result depends only on the ring, and keeps its version. So members that stopped with the
same ring get the same bytes, others learn the newer ring as usual, and a vote that may have been decided is kept. The
result must never change once it is released.

Do not migrate to a higher level here. Replica groups would begin their terms under the old ring version, below the
ballots of stored records, and replicas would discard their writes. The members decide that step (`ConsensusVotes`).

A migrated ring differs from the original in three fields:

    raised_level   `MIGRATING_LEVEL`
    past           empty, because the rings that it named have other digests now
    migration      flags the cluster as migrated, and names the buckets whose transactions left no traces

A membership change in progress continues. Level 1 chose the deciding regions of a `conflicts=none` bucket from both
sides of a plan, while later levels look at each side alone. So members bootstrap their replicas again, and a plan whose
reads would move to other regions is not migrated (`misread_buckets`).
"""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.feature_level import FIRST_LEVEL, MIGRATING_LEVEL
from quorate.base.keyspace import stored_bucket
from quorate.base.ports import Engine, Space
from quorate.compat.levels import UNTRACED_LEVEL
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata
from quorate.metadata.current_ring import BOOTSTRAPPED_KEY, LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.regions import (
    deciding_bits,
    member_counts_by_region,
    region_bits_of,
    regions_of,
    regions_storing,
)
from quorate.storage.documents import add_checksum, load
from quorate.values.transactions.traces import ANY, TRACED_BUCKETS_MAX

_PROMISES: Final = (b"promise ", b"promise!")
"""The key range in which levels below 10 stored Paxos promises for single keys. They are obsolete once the ring version
changes."""
_decode: Final = msgspec.msgpack.Decoder(ClusterMetadata).decode


def migrated_ring(value: RingValue) -> RingValue:
    """The ring `value` migrated to `MIGRATING_LEVEL`, or unchanged if it has that level. Raises `PeerError`."""
    metadata = _metadata(value)
    if metadata.level >= MIGRATING_LEVEL:
        return value
    # Leave all other fields encoded, because today's types might encode them differently and change the digest.
    fields = msgspec.msgpack.decode(value.body, type=dict[str, msgspec.Raw])
    changes = {"past": [], "raised_level": MIGRATING_LEVEL, "migration": {"untraced": _untraced_fields(metadata)}}
    migrated = replace(value, body=msgspec.msgpack.encode({**fields, **changes}))
    decode_ring_value(migrated)
    return migrated


def migrate_ledger(engine: Engine) -> None:
    """Migrate the ring and the vote in a store, before a node opens it. Raises `StorageError`, `PeerError`."""
    raw = load(engine, LEDGER_KEY)
    if raw is None:
        return
    stored = msgspec.msgpack.decode(raw, type=LedgerState)
    if _metadata(stored.ring).level > MIGRATING_LEVEL:
        return
    obsolete = [key for key, _ in engine.scan(Space.META, *_PROMISES)]
    if _must_bootstrap_again(stored.ring):
        obsolete.append(BOOTSTRAPPED_KEY)
    ledger = add_checksum(msgspec.msgpack.encode(migrated_ledger(stored)))
    engine.write([(Space.META, LEDGER_KEY, ledger), *[(Space.META, key, None) for key in obsolete]])


def migrated_ledger(state: LedgerState) -> LedgerState:
    """Return the Paxos `state` with its ring and its vote migrated to `MIGRATING_LEVEL`. Raises `PeerError`."""
    return with_rings(state, migrated_ring)


def with_rings(state: LedgerState, change: Callable[[RingValue], RingValue]) -> LedgerState:
    accepted = state.accepted
    if accepted is not None:
        accepted = replace(accepted, value=change(accepted.value))
    return replace(state, ring=change(state.ring), accepted=accepted)


def first_ring(metadata: ClusterMetadata, level: int) -> RingValue:
    """The first ring of a cluster that was founded at `level`, as its founders encoded it. Raises `CallerError`."""
    return encode_metadata(replace(metadata, raised_level=msgspec.UNSET if level == FIRST_LEVEL else level), forced=0)


def _must_bootstrap_again(value: RingValue) -> bool:
    """True if the migration may assign members more partitions under the ring's plan, so they must bootstrap again."""
    metadata = _metadata(value)
    return metadata.level == FIRST_LEVEL and len(regions_of(metadata.ring)) > 1


def misread_buckets(value: RingValue) -> list[bytes]:
    """Return the buckets that a migration would break: their reads would go to other regions than those that
    acknowledged their writes."""
    metadata = _metadata(value)
    plan = metadata.ring.transition
    if metadata.level != FIRST_LEVEL or plan is None:
        return []
    regions, sizes = (
        regions_of(metadata.ring),
        member_counts_by_region(plan.before if plan.reads_before else plan.after),
    )
    return [
        name
        for name, one in metadata.read_table().all_properties().items()
        if one.uses_consensus
        and regions_storing(sizes, regions, one.n, region_bits_of(one, regions))
        != regions_storing(sizes, regions, one.n, deciding_bits(one, sizes, regions))
    ]


def _untraced_fields(metadata: ClusterMetadata) -> tuple[dict[bytes, int], int]:
    """Return the fields of a `Traces` that lists each bucket in which transactions may have written unmarked
    records."""
    if metadata.level != UNTRACED_LEVEL:
        return {}, 0
    tables = [table for table in (metadata.buckets, metadata.former) if table is not None]
    names = [name for table in tables for name, one in table.all_properties().items() if one.uses_consensus]
    epochs = metadata.bucket_epochs
    buckets = sorted(stored_bucket(name, id) for name in names for id in epochs.entry(name).kept())
    if DEFAULTS in names or len(set(buckets)) > TRACED_BUCKETS_MAX:
        return {}, metadata.ring.version + 1
    return dict.fromkeys(buckets, ANY), 0


def _metadata(value: RingValue) -> ClusterMetadata:
    try:
        return _decode(value.body)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"a stored ring cannot be read: {error}") from error
