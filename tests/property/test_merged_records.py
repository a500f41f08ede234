"""Merging record streams on the fly gives the same result as merging them in a dictionary."""

import hypothesis.strategies as st
from hypothesis import given

from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.interface.backups.merged_records import merged_records
from quorate.values.versions.algebra import sync
from tests.property.pure_replicas import PureReplicas
from tests.support.project.sampling import examples

STORES = 3
steps = st.lists(
    st.tuples(st.sampled_from([b"a", b"ab", b"b"]), st.integers(0, STORES - 1), st.integers(0, STORES)), max_size=25
)


@examples(30)
@given(steps)
def test_merged_streams_yield_each_key_once_with_all_its_copies_merged(steps: list[tuple[bytes, int, int]]) -> None:
    """Each step is a put at one store or, if a second store is named, a message from that store to the first."""
    keys: dict[bytes, PureReplicas] = {}
    for key, source, target in steps:
        replicas = keys.setdefault(key, PureReplicas(STORES))
        if target == STORES:
            replicas.put(replicas.stores[source])
        else:
            replicas.send(replicas.stores[source], replicas.stores[target])
    streams: list[list[tuple[bytes, bytes]]] = [[] for _ in range(STORES)]
    expected: dict[bytes, Record] = {}
    for key in sorted(keys):
        for stream, store in zip(streams, keys[key].stores, strict=True):
            if store.disk.record is not None:
                stream.append((key, encode_record(store.disk.record)))
                expected[key] = sync(store.disk.record, expected.get(key, store.disk.record))
    found = list(merged_records(streams))
    assert [key for key, _ in found] == sorted(expected)
    assert {key: decode_record(body) for key, body in found} == expected
