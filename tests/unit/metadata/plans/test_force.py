"""Ring changes outside ordinary plans: a member's new address, and a ring that an operator forces."""

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.members import Departed, Member
from quorate.dynamo.ring.transition import Side, Stage
from quorate.metadata.contents import voters_of
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP, abort, move_member, next_stage
from quorate.metadata.plans.advance import may_advance
from quorate.metadata.plans.plan import plan_force, plan_leave, plan_replace, plan_weight, start
from tests.property.transition_model import member
from tests.unit.dynamo.ring.staged_rings import DEFAULT_QUORUM, finish_plan, ring_of

# Addresses.


def member_at_new_address(number: int, **changes: str) -> Member:
    return msgspec.structs.replace(member(number), **{"peer_address": "elsewhere:7600", **changes})


def test_an_address_change_takes_one_ring_version_and_changes_nothing_else() -> None:
    ring = ring_of(3)
    after = move_member(ring, member_at_new_address(2, name="new"))
    assert (after.version, after.owners, after.transition) == (2, ring.owners, None)
    assert after.members == [member(1), member_at_new_address(2, name="new"), member(3)]
    assert (after.departed, after.last_number) == ([], 3)


def test_a_member_can_change_its_address_during_a_plan() -> None:
    ring = ring_of(3)
    first = start(ring, plan_weight(ring, [2], 3, [DEFAULT_QUORUM]))
    there = msgspec.structs.replace(first.member(2), peer_address="elsewhere:7600")
    after = move_member(first, there)
    assert after.version == 3 and after.member(2) == there
    assert first.transition is not None and after.transition is not None
    assert (after.transition.began, after.transition.since) == (2, 2)
    assert after.transition.plan == first.transition.plan
    assert finish_plan(after).member(2) == there
    assert abort(after).member(2) == msgspec.structs.replace(there, weight=1), "what the plan gave is taken back"


def test_an_address_change_that_also_changes_something_else_is_refused() -> None:
    ring = ring_of(3)
    refusals = [
        ("already has this name and these addresses", member(2)),
        ("another member is named 'n1'", member_at_new_address(2, name="n1")),
        ("the host of 'n2' is h2", member_at_new_address(2, host="h9")),
        ("the zone of 'n2'", member_at_new_address(2, zone="y")),
        ("the id of 'n2'", member_at_new_address(2, id="f" * 32)),
        ("the weight of 'n2'", msgspec.structs.replace(member_at_new_address(2), weight=2)),
        ("no member has the number 9", member_at_new_address(9)),
    ]
    for text, wanted in refusals:
        with pytest.raises(CallerError, match=text):
            move_member(ring, wanted)


# Force.


def test_a_forced_ring_omits_the_lost_members() -> None:
    ring = ring_of(5)
    forced, warnings = plan_force(ring, [5, 4, 3], [DEFAULT_QUORUM])
    version = ring.version + FORCED_VERSION_JUMP
    assert forced.transition is not None and forced.version == version
    assert (forced.transition.stage, forced.transition.began, forced.transition.since) == (
        Stage.READ_OLD,
        version,
        version,
    )
    assert forced.transition.stopped == [3, 4, 5]
    assert voters_of(forced) == (1, 2)
    lists = JointPlacements(ring)
    orphaned = sum(not set(lists.of(partition, 3).read_replicas) & {1, 2} for partition in range(16))
    assert orphaned and warnings == [f"in buckets with n=3, all data of {orphaned} partitions is lost with n3, n4, n5"]
    last = finish_plan(forced)
    assert [one.number for one in last.members] == [1, 2]
    assert [gone.number for gone in last.departed] == [3, 4, 5]
    assert last.last_number == 5


def test_a_forced_plan_advances_without_the_members_that_it_removes() -> None:
    forced, _ = plan_force(ring_of(5, 64), [4, 5], [DEFAULT_QUORUM])
    numbers = (1, 2, 3)
    at = forced.version
    assert may_advance(JointPlacements(forced), dict.fromkeys(numbers, at), {}, [DEFAULT_QUORUM]) is not None
    filled = dict.fromkeys(numbers, at)
    assert may_advance(JointPlacements(forced), dict.fromkeys(numbers, at), filled, [DEFAULT_QUORUM]) is None
    second = next_stage(forced)
    assert may_advance(JointPlacements(second), dict.fromkeys(numbers, at + 1), filled, [DEFAULT_QUORUM]) is None


def test_forcing_a_ring_ends_a_plan_and_keeps_the_replicas_that_serve_reads() -> None:
    ring = ring_of(4)
    first = start(ring, plan_replace(ring, [4], [member(5)], [DEFAULT_QUORUM]))
    early, _ = plan_force(first, [3, 5], [DEFAULT_QUORUM])
    late, _ = plan_force(next_stage(first), [3, 4], [DEFAULT_QUORUM])
    assert early.transition is not None and late.transition is not None
    assert early.transition.before == Side(ring.members, ring.owners)
    assert early.transition.stopped == [3]
    assert early.departed == [Departed(5, f"{5:032x}", owes_since_ms=1)], "it may have taken writes"
    assert late.transition.before == first.transition.after if first.transition else False
    assert late.transition.stopped == [3] and late.departed == [Departed(4, f"{4:032x}", owes_since_ms=1)]
    assert (early.version, late.version) == (
        first.version + FORCED_VERSION_JUMP,
        first.version + 1 + FORCED_VERSION_JUMP,
    )
    assert early.last_number == late.last_number == 5
    assert [one.number for one in finish_plan(late).members] == [1, 2, 5]


def test_force_also_removes_a_member_that_was_declared_stopped() -> None:
    ring = ring_of(5)
    first = start(ring, plan_leave(ring, [2], [DEFAULT_QUORUM], stopped=True))
    forced, _ = plan_force(first, [3], [DEFAULT_QUORUM])
    assert forced.transition is not None and forced.transition.stopped == [2, 3]
    assert voters_of(forced) == (1, 4, 5)


def test_a_forced_ring_without_members_is_refused() -> None:
    ring = ring_of(3)
    for text, lost in (("all members would be lost", [1, 2, 3]), ("number 9", [2, 9]), ("name the members", [])):
        with pytest.raises(CallerError, match=text):
            plan_force(ring, lost, [DEFAULT_QUORUM])
