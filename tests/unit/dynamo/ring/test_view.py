"""On a steady ring in one region, the minimal ring view of `dynamo/` places keys exactly as a full node does."""

from __future__ import annotations

import pytest

from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.view import BucketView, fixed_view
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.view import NodeView
from tests.unit.dynamo.ring.staged_rings import ring_of

TABLE = BucketTable().changed(b"single", {"n": "1"}).changed(b"wide", {"n": "5", "conflicts": "lww"})


def described(view: BucketView) -> object:
    return fields_of(view) | {"placements": [fields_of(one) for one in view.placements]}


def fields_of(thing: object) -> dict[str, object]:
    values = {name: getattr(thing, name) for name in dir(thing) if not name.startswith("_")}
    return {name: value for name, value in values.items() if not callable(value)}


@pytest.mark.parametrize("members", [1, 3, 7])
@pytest.mark.parametrize("bucket", [b"unset", b"single", b"wide"])
def test_a_fixed_ring_view_places_keys_like_a_full_node(members: int, bucket: bytes) -> None:
    ring = ring_of(members)
    plain, full = fixed_view(1, ring, TABLE), NodeView(1, ClusterMetadata(ring, TABLE))
    assert described(plain.bucket(bucket)) == described(full.bucket(bucket))
    assert plain.quorums == full.quorums
