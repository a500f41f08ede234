"""Records of several stores as one: their sorted streams are merged on the fly, and each key comes out once.

Stores that were copied at slightly different moments hold different versions of some keys. `sync` joins them as it
does between replicas, so the result has every sibling that no copy has overwritten. Memory holds one record of each
stream, and the versions of one key.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial, reduce

from quorate.core.causality.dotted_version_vectors import sync
from quorate.core.record import Record, decode_record, encode_record
from quorate.core.record_types import NO_BALLOT
from quorate.core.registers import Merge, decode_register, joined

StoredRecord = tuple[bytes, bytes]
"""(storage key, body)"""


def merged_records(
    streams: Sequence[Iterable[StoredRecord]],
    is_register: Callable[[bytes], bool] = lambda key: True,
    merge: Callable[[bytes, Record, Record], Record] = lambda key, left, right: sync(left, right),
) -> Iterator[StoredRecord]:
    """All records of `streams`, each in the order of its keys, with one record for each key.

    `is_register(storage key)`: false if its bucket is always writable, where a ballot must not displace a later write.
    """

    def join(key: bytes, bodies: list[bytes]) -> bytes:
        return (joined if len(bodies) == 1 or is_register(key) else _synced)(bodies, partial(merge, key))

    last_key = b""
    bodies: list[bytes] = []
    for key, body in heapq.merge(*streams):
        if key != last_key:
            if bodies:
                yield last_key, bodies[0] if len(bodies) == 1 else join(last_key, bodies)
            last_key, bodies = key, [body]
        elif body != bodies[-1]:  # Equal bodies follow each other: pairs are in the order of keys, then bodies.
            bodies.append(body)
    if bodies:
        yield last_key, join(last_key, bodies)


def _synced(bodies: Sequence[bytes], merge: Merge) -> bytes:
    """The merge of all copies. Of those that date from a time as `conflicts=none`, only the highest ballot counts."""
    copies = [decode_register(body) for body in bodies]
    highest = max(copy.ballot for copy in copies)
    counting = [body for body, copy in zip(bodies, copies, strict=True) if copy.ballot in (NO_BALLOT, highest)]
    return encode_record(reduce(merge, map(decode_record, counting)))
