"""Reading the siblings of an encoded record, including the fast path for records without siblings."""

import random

from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.replica.retries.deduplication import siblings_in


def test_siblings_are_decoded_for_any_clock_size_and_a_truncated_record_yields_none():
    rng = random.Random(1)
    for entries in range(1, 20):
        clock = {1 << 48 | actor: rng.choice([1, 0x90, 0x9090, 0x90909090, 0x90 << 40]) for actor in range(entries)}
        for siblings in ([], [Sibling(1 << 48, 1, 5, b"v", ended=(7,))]):
            body = encode_record(Record(clock, siblings))
            assert siblings_in(body) == siblings
            assert all(siblings_in(body[:length]) == [] for length in range(len(body)))
