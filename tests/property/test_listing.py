"""A listing terminates and misses no key that the replicas hold, whatever the records and page limits are."""

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.interface.store import KeysPage, KeysRequest
from quorate.node.queries.listing import listing, scanner
from tests.property.record_states import DEAD, LIVE, RECORD_STATES
from tests.support.clusters.exchange_cluster import plant_record
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples

pytestmark = pytest.mark.sources


def key_of(index: int) -> bytes:
    """Return the key with this index. Index 0 is the empty key."""
    return b"k%d" % index if index else b""


@examples(15)
@given(
    st.lists(st.tuples(*[st.sampled_from(sorted(RECORD_STATES))] * 3), max_size=25),
    st.integers(1, 8),
    st.integers(1, 6),
    st.sampled_from([0, 5, 200]),
    st.integers(1, 3),
)
def test_a_listing_terminates_and_includes_every_key_that_is_live_on_all_replicas(
    keys: list[tuple[str, str, str]], limit: int, records_max: int, page_ms: int, node: int
) -> None:
    cluster = SmallCluster(partitions=4)
    for index, states in enumerate(keys):
        for number, state in enumerate(states, start=1):
            record = RECORD_STATES[state]
            if record is not None:
                plant_record(cluster, number, key_of(index), record)
    found: list[bytes] = []
    cursor, pages = "", 0
    with patch.object(scanner, "LISTED_RECORDS_MAX", records_max), patch.object(listing, "LIST_PAGE_MS", page_ms):
        while cursor or not pages:
            request = KeysRequest(b"b", b"", limit, cursor)
            page = cluster.call(lambda reply, request=request: cluster.nodes[node].keys(request, reply))  # type: ignore[misc]
            assert isinstance(page, KeysPage) and len(page.keys) <= limit
            found += page.keys
            cursor, pages = page.cursor, pages + 1
            assert pages <= 2 * (len(keys) + 4) * len(cluster.nodes), "a listing ends"
    assert len(set(found)) == len(found), "each key once"
    for index, states in enumerate(keys):
        if LIVE.issuperset(states):
            assert key_of(index) in found, states
        if DEAD.issuperset(states):
            assert key_of(index) not in found, states
