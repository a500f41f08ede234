"""Adds up the sizes of the buckets that are kept together, and says what to spread if they are too large."""

from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.base.databases import NUMBER_BY_BUCKET
from quorate.base.plain_text import quote_operands
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable

BucketSizes = Mapping[bytes, int]
"""The bytes of one copy of each bucket. Buckets without settings may be summed up under any one name."""

LARGE_BYTES_MIN: Final = 16 * 1024
_LARGE_SHARE_MIN: Final = 1 / 256


class Pin(NamedTuple):
    """A Redis database, or one of the pins that buckets get by name (`dynamo.ring.pins`)."""

    is_database: bool
    number: int


def pin_of(table: BucketTable, bucket: bytes) -> Pin | None:
    """Return the pin of a bucket, or None if it is spread."""
    settings = table.settings(bucket)
    if settings.placement is None:
        return Pin(True, NUMBER_BY_BUCKET.get(bucket, 0)) if table.defaults.placement == "together" else None
    number = settings.over(table.properties(DEFAULTS), bucket).pin
    return None if number is None else Pin(False, number)


def pin_name(pin: Pin, bucket: bytes) -> str:
    """Return what messages call `bucket`, which has this pin."""
    return f"database {pin.number}" if pin.is_database else f"bucket '{bucket.decode(errors='backslashreplace')}'"


def large_pins(table: BucketTable, sizes: BucketSizes) -> dict[Pin, int]:
    """Return the bytes of the pins that are large enough to affect the balance of disks."""
    by_pin: Counter[Pin] = Counter()
    for bucket, size in sizes.items():
        if (pin := pin_of(table, bucket)) is not None:
            by_pin[pin] += size
    least = max(LARGE_BYTES_MIN, _LARGE_SHARE_MIN * by_pin.total())
    return {pin: by_pin[pin] for pin in sorted(by_pin, reverse=True) if by_pin[pin] >= least}


def spreading_advice(table: BucketTable, sizes: BucketSizes, share_min: float = 0.0) -> str:
    """Return how to spread the largest pin, or "" if it has no more than `share_min` of all `sizes`."""
    large = large_pins(table, sizes)
    total = sum(sizes.values())
    databases = [size for pin, size in large.items() if pin.is_database]
    if len(databases) > 1 and sum(databases) > share_min * total and not (table.pins and table.pins.databases):
        return "all databases are on the same nodes. `quorate align` spreads them"
    if not large or max(large.values()) <= share_min * total:
        return ""
    pin = max(large, key=large.__getitem__)
    if pin == Pin(True, 0):
        return (
            "database 0 is kept together, so more hosts cannot share it. Spread its largest buckets, which "
            "`quorate bucket list` shows, for example with `quorate bucket set default placement=spread`"
        )
    bucket = max((name for name in sizes if pin_of(table, name) == pin), key=sizes.__getitem__)
    command = f"quorate bucket set {quote_operands(bucket)} placement=spread"
    return f"{pin_name(pin, bucket)} is kept together, so more hosts cannot share it. Spread it with `{command}`"
