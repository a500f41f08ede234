"""On a steady ring in one region, the minimal ring view of `dynamo/` places keys exactly as a full node does."""

import pytest

from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.view import BucketView, fixed_view
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.view import NodeView
from tests.unit.dynamo.ring.staged_rings import ring_of

BUCKET_TABLE = BucketTable().changed(b"single", {"n": "1"}).changed(b"wide", {"n": "5", "conflicts": "lww"})


def describe_view(view: BucketView) -> object:
    return public_fields_of(view) | {"placements": [public_fields_of(one) for one in view.placements]}


def public_fields_of(thing: object) -> dict[str, object]:
    values = {name: getattr(thing, name) for name in dir(thing) if not name.startswith("_")}
    return {name: value for name, value in values.items() if not callable(value)}


@pytest.mark.parametrize("members", [1, 3, 7])
@pytest.mark.parametrize("bucket", [b"unset", b"single", b"wide"])
def test_a_fixed_ring_view_places_keys_like_a_full_node(members: int, bucket: bytes) -> None:
    ring = ring_of(members)
    plain, full = fixed_view(1, ring, BUCKET_TABLE), NodeView(1, ClusterMetadata(ring, BUCKET_TABLE))
    assert describe_view(plain.bucket(bucket)) == describe_view(full.bucket(bucket))
    assert plain.quorums == full.quorums
