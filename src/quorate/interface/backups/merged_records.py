"""Merges the sorted records of several stores into one stream, in which each key appears once.

Stores that were copied at slightly different moments hold different versions of some keys. These versions are merged by
the same rules that replicas use. Memory holds only one record of each stream, and the versions of one key.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial, reduce
from itertools import zip_longest

from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import Merge, decode_consensus_record, merge_encoded
from quorate.values.versions.algebra import sync

StoredRecord = tuple[bytes, bytes]
"""A storage key and its encoded record."""


def merged_records(
    streams: Sequence[Iterable[StoredRecord]],
    is_consensus_key: Callable[[bytes], bool] = lambda key: True,
    merge: Callable[[bytes, Record, Record], Record] = lambda key, left, right: sync(left, right),
) -> Iterator[StoredRecord]:
    """Yield one merged record for each key of `streams`. The keys of each stream must strictly ascend.

    `is_consensus_key(storage key)` returns True for a key in a `conflicts=none` bucket, where the copy with the highest
    Paxos ballot wins.
    """
    iterators = [iter(stream) for stream in streams]
    # `current` lists the streams to read next. This heap has every other stream's next record: (key, body, stream).
    ahead: list[tuple[bytes, bytes, int]] = []
    current = list(range(len(iterators)))
    while True:
        # Fast path: replicas mostly hold identical records. While the current streams agree, yield their records
        # without using the heap.
        for heads in zip_longest(*[iterators[number] for number in current]):
            first = heads[0]
            if first is None or heads.count(first) < len(heads) or (ahead and ahead[0][0] <= first[0]):
                for number, head in zip(current, heads, strict=True):
                    if head is not None:
                        heapq.heappush(ahead, (head[0], head[1], number))
                break
            yield first
        if not ahead:
            return
        key, bodies, current = _pop_first_key(ahead)
        if len(bodies) == 1:
            yield key, bodies[0]
        else:
            yield key, (merge_encoded if is_consensus_key(key) else _merge_copies)(bodies, partial(merge, key))


def _pop_first_key(heap: list[tuple[bytes, bytes, int]]) -> tuple[bytes, list[bytes], list[int]]:
    """Pop the smallest key. Returns it, its distinct bodies, and the streams that had it."""
    key = heap[0][0]
    bodies: list[bytes] = []
    numbers = []
    while heap and heap[0][0] == key:
        _, body, number = heapq.heappop(heap)
        numbers.append(number)
        if not bodies or body != bodies[-1]:
            bodies.append(body)
    return key, bodies, numbers


def _merge_copies(bodies: Sequence[bytes], merge: Merge) -> bytes:
    """Merge the copies of a key whose bucket does not have `conflicts=none`. Some copies may still carry a Paxos ballot
    from a time when the bucket had that mode. Of those copies, only the one with the highest ballot is merged."""
    copies = [decode_consensus_record(body) for body in bodies]
    highest = max(copy.ballot for copy in copies)
    counting = [body for body, copy in zip(bodies, copies, strict=True) if copy.ballot in (NO_BALLOT, highest)]
    return encode_record(reduce(merge, map(decode_record, counting)))
