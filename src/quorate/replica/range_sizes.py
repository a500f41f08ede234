"""Finds the empty and the large ranges of a store, from the size counters where they suffice."""

from quorate.replica.sizes.counters import PartitionSizes, SizeCounters, is_shared
from quorate.replica.streamer import Range, RangeStreamer
from quorate.storage.envelope import HEADER_BYTES


def may_have_records(counters: SizeCounters, keys: Range) -> bool:
    """False if `keys`, which covers whole buckets of one partition, certainly has no intact record, live or dead."""
    sizes = _sizes_of(counters, keys)
    return sizes.may_hide_records() or bool(sizes.tallies_in(*keys))


async def has_more_records(counters: SizeCounters, streamer: RangeStreamer, keys: Range, count: int) -> bool:
    """True if `keys`, which covers whole buckets of one partition, has more than `count` records."""
    sizes = _sizes_of(counters, keys)
    tallies = sizes.tallies_in(*keys)
    if sum(one.keys for one in tallies) > count:
        return True
    if sizes.shared:
        tallies += [one for one in sizes.tallies.values() if is_shared(one.bucket)]
    # Dead records are counted only in bytes.
    records_max = sum(one.keys + one.dead_bytes // HEADER_BYTES for one in tallies)
    if records_max <= count and sizes.recount_from is None:
        return False
    async for chunk in streamer.records([keys]):
        count -= chunk.count
        if count < 0:
            await streamer.admit(chunk)
            return True
    return False


def _sizes_of(counters: SizeCounters, keys: Range) -> PartitionSizes:
    return counters.partitions[int.from_bytes(keys[0][:2], "big")]
