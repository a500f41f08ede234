"""Compares a node's size counters with a recount that decodes every record."""

from collections import Counter
from collections.abc import Collection, Iterator

from quorate.base.keyspace import split_storage_key, storage_key
from quorate.dynamo.versions.record import decode_record
from quorate.node.node import Node
from quorate.replica.sizes.meter import NEVER, Meter
from quorate.values.expiry.key_epochs import has_live_value


def wrong_sizes(node: Node, bodies: dict[bytes, bytes], unclear: Collection[int] = ()) -> Iterator[str]:
    """Describe each difference. `bodies` has the node's records, and `unclear` the partitions to leave out."""
    if node.storage.commits.failed:
        return  # Until its restart, the node offers its counters only as an estimate.
    partitions = node.storage.sizes.partitions
    tallies = {
        prefix: tally
        for number, partition in enumerate(partitions)
        if number not in unclear
        for prefix, tally in partition.tallies.items()
    }
    expected = {prefix: Counter[str]() for prefix in tallies}
    meter = Meter()
    for key, body in bodies.items():
        number, bucket, _ = split_storage_key(key)
        unread = partitions[number].recount_from
        if number in unclear or (unread is not None and key >= unread):
            continue
        others = partitions[number].shared_prefix(storage_key(number, bucket, b""))
        tally = tallies.get(storage_key(number, bucket, b"")) or tallies.get(others)
        meter.read_decoded(key, body)
        if tally is None:
            yield f"no size counter includes {key!r}"
        elif NEVER < meter.slot_ms() <= tally.expired_ms:
            expected[tally.prefix].update(dead_bytes=meter.size_bytes)
            if has_live_value(decode_record(body), tally.expired_ms):
                yield f"the live key {key!r} is counted as dead"
        else:
            expected[tally.prefix].update(keys=1, live_bytes=meter.size_bytes, expiring=int(meter.expiry_ms != NEVER))
            expected[tally.prefix].update(expiring_bytes=0 if meter.expiry_ms == NEVER else meter.size_bytes)
    for prefix, tally in tallies.items():
        held = Counter(
            keys=tally.keys,
            live_bytes=tally.live_bytes,
            dead_bytes=tally.dead_bytes,
            expiring=tally.expiring,
            expiring_bytes=tally.expiring_bytes,
        )
        if held != expected[prefix]:
            yield f"the sizes of {prefix!r} are {dict(held)}, but a recount finds {dict(expected[prefix])}"
