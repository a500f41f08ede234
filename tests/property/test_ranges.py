"""Range reads of keys that share a tag agree with a dictionary: they return exactly the acknowledged keys."""

from collections.abc import Sequence
from functools import partial
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.dynamo.requests import PutResult
from quorate.interface.store import KeysPage, KeysRequest
from quorate.node.queries.listing import listing, scanner
from tests.property.record_states import DEAD, LIVE, RECORD_STATES
from tests.support.clusters.exchange_cluster import plant_record
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples

TAG = b"{alice}"
AFTER_TAG = st.text("ab:", max_size=3).map(str.encode)

pytestmark = pytest.mark.sources


def read_range(cluster: SmallCluster, node: int, request: KeysRequest) -> list[tuple[bytes, list[bytes]]]:
    """The keys of a range, with their values, read page by page to its end."""
    found: list[tuple[bytes, list[bytes]]] = []
    cursor, pages = "", 0
    while cursor or not pages:
        request = replace(request, cursor=cursor)
        page = cluster.call(partial(cluster.nodes[node].keys, request))
        assert isinstance(page, KeysPage), page
        assert len(page.keys) <= request.limit
        assert len(page.results) == (len(page.keys) if request.values else 0)
        values = [[sibling.value for sibling in result.siblings] for result in page.results]
        found += zip(page.keys, values or [[]] * len(page.keys), strict=True)
        cursor, pages = page.cursor, pages + 1
        assert pages <= 200, "a range ends"
    return found


@examples(20)
@given(
    writes=st.lists(st.tuples(AFTER_TAG, st.integers(1, 3), st.booleans()), max_size=20),
    down=st.integers(0, 3),
    back=st.booleans(),
    start=AFTER_TAG,
    stop=AFTER_TAG,
    reverse=st.booleans(),
    values=st.booleans(),
    limit=st.integers(1, 5),
    records_max=st.integers(1, 4),
    page_bytes=st.sampled_from([1, 1_000_000]),
)
@pytest.mark.extended
def test_a_range_returns_exactly_the_written_keys(
    writes: list[tuple[bytes, int, bool]],
    down: int,
    back: bool,
    start: bytes,
    stop: bytes,
    reverse: bool,
    values: bool,
    limit: int,
    records_max: int,
    page_bytes: int,
) -> None:
    """One replica is down during half of the writes. It may return before the range is read, still lacking those
    writes."""
    cluster = SmallCluster(partitions=4)
    cluster.put(1, b"{bob}a", b"of another tag")
    cluster.put(1, b"a{alice}", b"not at the beginning")
    expected: dict[bytes, bytes] = {}
    for number, (after, node, delete) in enumerate(writes):
        if down and number == len(writes) // 2:
            cluster.kill(down)
        node = node if node != down else node % 3 + 1  # noqa: PLW2901
        key, value = TAG + after, b"%d" % number
        written = cluster.delete(node, key, None) if delete else cluster.put(node, key, value)
        assert isinstance(written, PutResult)
        expected.pop(key, None)
        if not delete:
            expected[key] = value
    if down and back:
        cluster.come_back(down)
    wanted = sorted(key for key in expected if key >= TAG + start and (not stop or key < TAG + stop))
    request = KeysRequest(b"b", TAG, limit, "", 0, start, stop, reverse, values)
    with (
        patch.object(scanner, "LISTED_RECORDS_MAX", records_max),
        patch.object(listing, "LISTED_READS_MAX", 2),
        patch.object(listing, "RANGE_BYTES_MAX", page_bytes),
    ):
        found = read_range(cluster, down % 3 + 1, request)
    assert [key for key, _ in found] == (wanted[::-1] if reverse else wanted)
    if values:
        assert [held for _, held in found] == [[expected[key]] for key, _ in found]


@examples(15)
@given(
    keys=st.lists(st.tuples(*[st.sampled_from(sorted(RECORD_STATES))] * 3), max_size=12),
    limit=st.integers(1, 8),
    records_max=st.integers(1, 4),
    reverse=st.booleans(),
    values=st.booleans(),
)
@example([("first",) * 3] * 2 + [("first", "absent", "first")] * 3, 8, 1, True, False)
@example([("first", "absent", "first")] * 3 + [("first",) * 3] * 2, 8, 1, False, True)
def test_a_range_omits_no_key_when_replicas_differ(
    keys: list[Sequence[str]], limit: int, records_max: int, reverse: bool, values: bool
) -> None:
    cluster = SmallCluster(partitions=4)
    for index, states in enumerate(keys):
        for number, state in enumerate(states, start=1):
            record = RECORD_STATES[state]
            if record is not None:
                plant_record(cluster, number, b"%b%02d" % (TAG, index), record)
    with patch.object(scanner, "LISTED_RECORDS_MAX", records_max):
        found = read_range(cluster, 1, KeysRequest(b"b", TAG, limit, reverse=reverse, values=values))
    listed = [key for key, _ in found]
    assert listed == sorted(set(listed), reverse=reverse)
    assert not values or all(held for _, held in found)
    for index, states in enumerate(keys):
        if states.count("absent") < 2 and (LIVE | {"absent"}).issuperset(states):  # W replicas have it.
            assert b"%b%02d" % (TAG, index) in listed, states
        if DEAD.issuperset(states):
            assert b"%b%02d" % (TAG, index) not in listed, states
