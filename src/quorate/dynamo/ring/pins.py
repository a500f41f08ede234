"""The partitions to which buckets with `placement=together` are pinned. `metadata.placement.pinning` chooses them."""

from typing import Annotated, Final

import msgspec

from quorate.base.databases import BUCKETS, DATABASES, NUMBER_BY_BUCKET
from quorate.base.ranges import Partition

NAMED_PINS: Final = 24
"""A bucket that sets `placement=together` itself gets one of this many pins, by the hash of its name. The number is
small because each pin in use costs every node another set of Merkle trees."""


class Pins(msgspec.Struct, frozen=True, omit_defaults=True):
    """Maps pins to partitions. Rings have it from feature level 13 on."""

    named: Annotated[list[Partition], msgspec.Meta(min_length=NAMED_PINS, max_length=NAMED_PINS)] | None = None
    """The partition of each pin that names hash to. If None, pin i is partition i."""
    databases: Annotated[list[Partition], msgspec.Meta(min_length=DATABASES, max_length=DATABASES)] | None = None
    """By Redis database, the partition of the buckets that inherit `placement=together`. If None, it is partition 0."""

    def named_partition(self, pin: int) -> int:
        return pin if self.named is None else self.named[pin]

    def inherited_partition(self, bucket: bytes) -> int:
        return 0 if self.databases is None else self.databases[NUMBER_BY_BUCKET.get(bucket, 0)]

    def separate_databases(self) -> list[bytes]:
        """Return the buckets of the databases that have another partition than database 0."""
        partitions = self.databases
        return [name for number, name in BUCKETS.items() if partitions[number] != partitions[0]] if partitions else []
