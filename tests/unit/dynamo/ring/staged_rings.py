"""Rings for the tests of transitions."""

from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing, staged
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.stages import next_stage
from tests.property.transition_model import member

DEFAULT_QUORUM = Quorum(3, 2, 2)


def ring_of(count: int, partitions: int = 16) -> StagedRing:
    return staged(create_ring("c" * 32, [member(number) for number in range(1, count + 1)], partitions))


def finish_plan(ring: StagedRing) -> StagedRing:
    while ring.transition is not None:
        ring = next_stage(ring)
    return ring
