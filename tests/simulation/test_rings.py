"""What the simulator's checks expect of replicas, given the rings that nodes have used."""

from msgspec.structs import replace

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.keyspace import storage_key
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.metadata.contents import ClusterMetadata, encode_metadata
from quorate.metadata.placement.create import create_ring
from quorate.metadata.plans.succession import with_buckets, with_changes
from quorate_testing.sim.observers.rings import Rings
from tests.property.transition_model import member


def test_a_hints_expected_targets_depend_on_the_senders_region() -> None:
    """Lowering n to 1 lets the two nodes in eu store the bucket. During the plan, they write to both regions."""
    members = [replace(member(number), region="eu" if number < 3 else "us") for number in range(1, 6)]
    steady = ClusterMetadata(staged(create_ring("c" * 32, members, 16)), BucketTable()).at_level(FEATURE_LEVEL_MAX)
    begun = with_buckets(steady, with_changes(steady, b"orders", {"n": "1"}))
    rings, key = Rings(encode_metadata(begun, 0), lambda: 0), storage_key(0, b"orders", b"key")
    (new_replica,) = set(rings.write_replicas(key)) - {3, 4, 5}

    assert sorted(map(sorted, rings.targets(4, key, "us"))) == [[3, 5], [4]]
    assert sorted(map(sorted, rings.targets(4, key, "eu"))) == [[new_replica, 3, 5], [4]]
