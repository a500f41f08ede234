"""Plans and their stages on small example rings, and the races that the stages prevent."""

from collections.abc import Callable
from itertools import combinations

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.members import Departed, Member
from quorate.dynamo.quorum.put_decision import Need
from quorate.dynamo.quorum.put_tally import JointPutTally, PutTally
from quorate.dynamo.ring.schemes import Quorum, sources_awaited
from quorate.dynamo.ring.transition import Stage, StagedRing, staged
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.stages import LONG_AGO_MS, abort, next_stage, steady_ring, with_connect_stage
from quorate.metadata.plans.advance import StageBlocker, may_advance
from quorate.metadata.plans.plan import Plan, plan_join, plan_leave, plan_replace, plan_weight, start
from tests.property.transition_model import Model, State, member, ring_chain
from tests.unit.dynamo.ring.staged_rings import DEFAULT_QUORUM, finish_plan, ring_of


def ring_after_join(ring: StagedRing, number: int) -> StagedRing:
    return finish_plan(start(ring, plan_join(ring, [member(number)], [DEFAULT_QUORUM])))


# Stages.


def test_a_join_advances_the_ring_by_three_versions() -> None:
    ring = ring_of(3)
    plan = plan_join(ring, [member(4)], [DEFAULT_QUORUM])
    first = start(ring, plan)
    assert first.transition is not None
    assert (first.version, first.transition.stage, first.owners) == (2, Stage.READ_OLD, ring.owners)
    assert (first.transition.began, first.transition.since) == (2, 2)
    assert [one.number for one in first.members] == [1, 2, 3, 4]
    second = next_stage(first)
    assert second.transition is not None
    assert (second.version, second.transition.stage, second.owners) == (3, Stage.READ_NEW, plan.after.owners)
    assert (second.transition.began, second.transition.since) == (2, 3)
    third = next_stage(second)
    assert (third.version, third.transition, third.owners) == (4, None, plan.after.owners)
    assert (third.last_number, third.departed) == (4, [])


def test_a_staged_ring_survives_encoding_unchanged() -> None:
    ring = start(ring_of(4), plan_leave(ring_of(4), [2], [DEFAULT_QUORUM], stopped=True))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(ring), type=StagedRing) == ring


def test_a_leaving_member_takes_part_until_the_plan_ends() -> None:
    ring = ring_of(4)
    first = start(ring, plan_leave(ring, [2], [DEFAULT_QUORUM]))
    assert [one.number for one in first.members] == [1, 2, 3, 4]
    last = finish_plan(first)
    assert [one.number for one in last.members] == [1, 3, 4]
    assert last.departed == [Departed(2, f"{2:032x}")]
    assert 2 not in last.owners


def test_a_member_number_is_not_reused_after_its_member_has_left() -> None:
    ring = ring_of(4)
    gone = finish_plan(start(ring, plan_leave(ring, [4], [DEFAULT_QUORUM])))
    heavier = finish_plan(start(gone, plan_weight(gone, [1], 2, [DEFAULT_QUORUM])))
    assert heavier.last_number == 4
    with pytest.raises(CallerError, match="the next free one is 5"):
        plan_join(heavier, [copy_member(member(4), id="f" * 32)], [DEFAULT_QUORUM])


def test_an_aborted_plan_leaves_the_ring_as_it_was() -> None:
    ring = ring_of(3)
    back = abort(start(ring, plan_join(ring, [member(4)], [DEFAULT_QUORUM])))
    assert (back.version, back.members, back.owners, back.transition) == (3, ring.members, ring.owners, None)
    assert back.departed == [Departed(4, member(4).id, LONG_AGO_MS)], "it may have taken writes"
    with pytest.raises(CallerError, match="the next free one is 5"):
        plan_join(back, [copy_member(member(4), id="f" * 32)], [DEFAULT_QUORUM])
    assert plan_join(back, [member(5)], [DEFAULT_QUORUM])


def test_a_joining_node_that_never_connected_is_not_recorded_as_departed() -> None:
    ring = ring_of(3)
    back = abort(with_connect_stage(start(ring, plan_join(ring, [member(4)], [DEFAULT_QUORUM]))))
    assert back.departed == [], "it may try again"


def test_a_plan_cannot_be_aborted_once_reads_have_moved() -> None:
    ring = ring_of(3)
    reading_new = next_stage(start(ring, plan_join(ring, [member(4)], [DEFAULT_QUORUM])))
    with pytest.raises(CallerError, match="can no longer be aborted"):
        abort(reading_new)
    with pytest.raises(CallerError, match="no plan is in progress"):
        abort(ring)


def test_a_change_that_moves_no_replica_takes_one_ring_version() -> None:
    ring = ring_of(3)
    plan = plan_weight(ring, [2], 1, [DEFAULT_QUORUM])
    after = start(ring, plan)
    assert (after.version, after.transition, after.owners) == (2, None, ring.owners)
    assert plan.moves == [] and plan.copied == {3: 0}


def test_a_weight_change_is_staged_even_if_every_member_already_stores_every_partition() -> None:
    """With n=3, nothing moves among three nodes, but a bucket with n=1 may be created at any time."""
    ring = ring_of(3)
    plan = plan_weight(ring, [2], 2, [DEFAULT_QUORUM])
    assert plan.moves and plan.copied == {3: 0}
    first = start(ring, plan)
    assert first.transition is not None
    assert may_advance(JointPlacements(first), {}, {}, [DEFAULT_QUORUM]) is None, "nobody has to be waited for"


# Plans.


def test_a_plan_lists_the_data_that_will_move_between_members() -> None:
    ring = ring_of(3, 64)
    plan = plan_join(ring, [member(4)], [DEFAULT_QUORUM, Quorum(1, 1, 1)])
    assert plan.fewest_moves == len(plan.moves) == 16
    assert {move.target for move in plan.moves} == {4}
    assert plan.copied[1] == 16 and plan.copied[3] >= 48
    shares = {share.number: share for share in plan.shares}
    assert (shares[4].owned_before, shares[4].owned_after) == (0, 16)
    assert shares[1].owned_before in (21, 22) and shares[1].owned_after == 16
    assert shares[4].copies[1] == (0, 16) and plan.warnings == []


def test_equal_changes_give_the_same_plan_id_and_different_ones_do_not() -> None:
    ring = ring_of(4)
    ids = [
        plan_leave(ring, [2], [DEFAULT_QUORUM]).id,
        plan_leave(ring, [3], [DEFAULT_QUORUM]).id,
        plan_leave(ring, [2], [DEFAULT_QUORUM], stopped=True).id,
        plan_leave(msgspec.structs.replace(ring, version=2), [2], [DEFAULT_QUORUM]).id,
    ]
    assert len(dict.fromkeys(ids)) == 4
    assert plan_leave(ring, [2], [DEFAULT_QUORUM]).id == ids[0]


def test_a_plan_is_valid_for_one_version_of_the_ring() -> None:
    """If two joins are planned at the same time, the second is planned again when the first has finished."""
    ring = ring_of(3)
    one, other = plan_join(ring, [member(4)], [DEFAULT_QUORUM]), plan_join(ring, [member(5)], [DEFAULT_QUORUM])
    under_way = start(ring, one)
    with pytest.raises(CallerError, match="is in progress"):
        start(under_way, other)
    with pytest.raises(CallerError, match="is in progress"):
        plan_join(under_way, [member(5)], [DEFAULT_QUORUM])
    done = finish_plan(under_way)
    with pytest.raises(CallerError, match="Make a new plan"):
        start(done, other)
    assert len(ring_after_join(done, 5).members) == 5


def test_a_replacement_node_of_equal_weight_takes_exactly_the_tokens_of_the_member_that_it_replaces() -> None:
    ring = ring_of(4)
    plan = plan_replace(ring, [2], [member(5)], [DEFAULT_QUORUM])
    assert plan.after.owners == [5 if owner == 2 else owner for owner in ring.owners]


def on_host(number: int, host: str) -> Member:
    return msgspec.structs.replace(member(number), host=host)


def test_invalid_changes_are_refused() -> None:
    ring = ring_of(3)
    four = ring_after_join(ring, 4)
    gone = finish_plan(start(four, plan_leave(four, [2], [DEFAULT_QUORUM])))
    lone = ring_of(1)
    refusals: list[tuple[str, Callable[[], Plan]]] = [
        ("n=3 needs 3 nodes, and only 2 would remain", lambda: plan_leave(ring, [2], [DEFAULT_QUORUM])),
        (
            "n=3 needs 3 hosts, and only 2 would remain",
            lambda: plan_replace(ring, [2], [on_host(4, "h1")], [DEFAULT_QUORUM]),
        ),
        (
            "was removed from this cluster",
            lambda: plan_join(gone, [copy_member(member(5), id=f"{2:032x}")], [DEFAULT_QUORUM]),
        ),
        ("cannot be reused", lambda: plan_join(gone, [copy_member(member(2), id="f" * 32)], [DEFAULT_QUORUM])),
        ("is already a member", lambda: plan_join(ring, [copy_member(member(4), id=f"{2:032x}")], [DEFAULT_QUORUM])),
        (
            "exists; start the new node with another",
            lambda: plan_replace(ring, [2], [copy_member(member(4), name="n2")], [DEFAULT_QUORUM]),
        ),
        ("no member has the number 9", lambda: plan_leave(ring, [9], [DEFAULT_QUORUM])),
        ("the only member", lambda: plan_leave(lone, [1], [Quorum(1, 1, 1)])),
        ("weight must be from 1 to 1000", lambda: plan_weight(ring, [1], 0, [DEFAULT_QUORUM])),
        ("weight must be from 1 to 1000", lambda: plan_weight(ring, [1], 1_001, [DEFAULT_QUORUM])),
    ]
    for text, plan in refusals:
        with pytest.raises(CallerError, match=text):
            plan()


def copy_member(original: Member, **changes: str) -> Member:
    return msgspec.structs.replace(original, **changes)


def test_a_small_cluster_may_grow_even_if_it_still_has_too_few_hosts() -> None:
    ring = ring_of(2)
    assert len(ring_after_join(ring, 3).members) == 3
    assert plan_join(ring, [on_host(3, "h1")], [DEFAULT_QUORUM]).moves


def test_data_that_only_a_stopped_member_has_is_reported() -> None:
    ring = ring_of(4)
    plan = plan_replace(ring, [2], [member(5)], [Quorum(1, 1, 1), DEFAULT_QUORUM], stopped=True)
    assert plan.warnings == [f"in buckets with n=1, all data of {ring.owners.count(2)} partitions is lost with n2"]


def test_a_plan_lists_the_source_and_target_of_each_transfer() -> None:
    ring = ring_of(3, 64)
    flows = plan_join(ring, [member(4)], [DEFAULT_QUORUM]).flows()
    assert list(flows) == [(1, 4), (2, 4), (3, 4)] and sum(flows.values()) == 16
    assert plan_replace(ring, [2], [member(4)], [DEFAULT_QUORUM]).flows() == {(2, 4): ring.owners.count(2)}


def test_different_changes_on_one_ring_give_different_plans() -> None:
    ring = ring_of(4)
    elsewhere = msgspec.structs.replace(member(5), peer_address="p:2")
    ids = [
        plan_join(ring, [member(5)], [DEFAULT_QUORUM]).id,
        plan_join(ring, [elsewhere], [DEFAULT_QUORUM]).id,
        plan_replace(ring, [4], [member(5)], [DEFAULT_QUORUM]).id,
        plan_replace(ring, [4], [member(5)], [DEFAULT_QUORUM], stopped=True).id,
        plan_weight(ring, [4], 2, [DEFAULT_QUORUM]).id,
        plan_weight(ring, [4], 3, [DEFAULT_QUORUM]).id,
    ]
    assert len(dict.fromkeys(ids)) == len(ids)


@pytest.mark.parametrize("count", [3, 8, 20])
def test_a_member_with_twice_the_weight_stores_twice_as_much(count: int) -> None:
    ring = ring_of(count, 1024)
    after = plan_weight(ring, [1], 2, [Quorum(1, 1, 1)]).after
    others = [after.owners.count(number) for number in range(2, count + 1)]
    share = after.owners.count(1) / (sum(others) / len(others))
    assert 1.9 <= share <= 2.1


# What the next stage waits for.


def test_a_membership_plan_reports_what_it_is_waiting_for() -> None:
    first, second = ring_chain((1, 2, 3), (4, 1, 2))[1:3]
    names = {number: f"n{number}" for number in range(1, 5)}
    placements = JointPlacements(first)
    waiting = may_advance(placements, {1: 2, 2: 2}, {4: 1}, [DEFAULT_QUORUM])
    assert waiting is not None
    assert waiting.text(names) == "1 partition waits until n4 holds all data of the old replicas"
    waiting = may_advance(placements, {1: 2}, {4: 2}, [DEFAULT_QUORUM])
    assert waiting is not None
    assert waiting.text(names) == "1 partition waits until 1 of n2, n3 confirms the ring"
    assert may_advance(placements, {1: 2, 3: 2}, {4: 2}, [DEFAULT_QUORUM]) is None
    waiting = may_advance(JointPlacements(second), {1: 3, 2: 2, 3: 2}, {4: 2}, [DEFAULT_QUORUM])
    assert waiting is not None and (waiting.members, waiting.missing) == ((2, 3), 1)


@pytest.mark.parametrize(
    ("waiting", "text"),
    [
        (StageBlocker("bootstrap", (3,), 1, 7), "7 partitions wait until n3 holds all data of the old replicas"),
        (StageBlocker("bootstrap", (3, 5), 2, 7), "7 partitions wait until n3, n5 hold all data of the old replicas"),
        (StageBlocker("confirmation", (3,), 1, 7), "7 partitions wait until n3 confirms the ring"),
        (StageBlocker("confirmation", (3, 5), 2, 1), "1 partition waits until n3, n5 confirm the ring"),
        (StageBlocker("confirmation", (3, 4, 5), 2, 7), "7 partitions wait until 2 of n3, n4, n5 confirm the ring"),
        (StageBlocker("confirmation", (3, 9), 1, 7), "7 partitions wait until 1 of n3, member 9 confirms the ring"),
    ],
)
def test_wait_messages_use_the_right_singular_and_plural(waiting: StageBlocker, text: str) -> None:
    assert waiting.text({3: "n3", 4: "n4", 5: "n5"}) == text


def test_a_plan_needs_confirmations_only_for_overlapping_quorums() -> None:
    second = JointPlacements(ring_chain((1, 2, 3), (4, 1, 2))[2])
    confirmed = {1: 3, 2: 3}
    assert may_advance(second, confirmed, {}, [DEFAULT_QUORUM, Quorum(3, 1, 1)]) is None
    waiting = may_advance(second, confirmed, {}, [DEFAULT_QUORUM, Quorum(3, 1, 3)])
    assert waiting is not None and waiting.members == (3,)


def test_a_joining_node_syncs_with_all_reachable_replicas_and_waits_for_enough_of_them() -> None:
    placed = JointPlacements(ring_chain((1, 2, 3), (4, 1, 2))[1]).of(0, 3)
    assert sources_awaited(placed.sides[0], [], [], [], [DEFAULT_QUORUM]) == [1, 2, 3]
    assert sources_awaited(placed.sides[0], [1, 2], [], [], [DEFAULT_QUORUM]) == [3], "3 can be asked, so it is"
    assert sources_awaited(placed.sides[0], [1, 2], [], [3], [DEFAULT_QUORUM]) == []
    assert sources_awaited(placed.sides[0], [1], [], [2, 3], [DEFAULT_QUORUM]) == [2, 3], (
        "one is too few, and the others are down"
    )
    assert sources_awaited(placed.sides[0], [1, 2], [], [3], [Quorum(3, 3, 1)]) == [3]
    assert sources_awaited(placed.sides[0], [1, 2], [3], [], [Quorum(3, 3, 1)]) == []


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5])
def test_a_new_replica_is_complete_when_it_has_every_surviving_write(n: int) -> None:
    """Tries every W, every set of replicas that lost their copies, and every set that may hold a write."""
    replicas = tuple(range(1, n + 1))
    subsets = [chosen for size in range(n + 1) for chosen in combinations(replicas, size)]
    for w in replicas:
        writes = list(combinations(replicas, w))
        for lost in subsets:
            others = [number for number in replicas if number not in lost]
            for compared in subsets:
                if set(compared) <= set(others):
                    filled = not sources_awaited(replicas, compared, lost, others, [Quorum(n, 1, w)])
                    left = [set(write) - set(lost) for write in writes]
                    complete = all(holders & set(compared) for holders in left if holders)
                    assert not filled or complete, (w, lost, compared)
                    assert filled or not complete or not compared, "and no later than that"


# Races, written as sequences of steps in the model.


def play_steps(model: Model, state: State, *steps: tuple[str, int, int]) -> State:
    """Run steps in the model. Every step must be possible, and no read may miss the writes after any of them."""
    for action in steps:
        reached = model.step(state, action)
        assert reached is not None, f"{action} cannot happen"
        assert model.missed(reached) == ""
        state = reached
    return state


DECIDE_STEP = ("decide", 0, 0)
STEPS_TO_READ_NEW = [
    DECIDE_STEP,
    *[("adopt", node, 1) for node in (1, 2, 3, 4)],
    ("compare", 4, 1),
    ("compare", 4, 2),
    DECIDE_STEP,
]


def test_a_late_write_reaches_a_quorum_of_the_new_replicas_or_is_not_acknowledged() -> None:
    """A write that was sent under the old ring arrives during the switch, and counts on a replica that reads no longer
    use. Compare scylladb#5252."""
    model = Model(ring_chain((1, 2, 3), (4, 1, 2)), DEFAULT_QUORUM)
    state = play_steps(model, model.start((0, 0)), ("deliver", 0, 3), ("deliver", 0, 2), *STEPS_TO_READ_NEW)
    _, accepted, held = state.writes[0]
    assert model.acknowledged(0, accepted)
    assert held == 1 << 2 | 1 << 3 | 1 << 4, "the newcomer has got it from 2"
    for node in (1, 2, 3):
        assert model.step(state, ("deliver", 1, node)) is None, "the late one is refused as stale"


def test_a_read_under_the_old_ring_never_misses_a_write_under_the_new_one() -> None:
    """This reproduces the race of scylladb#6128."""
    model = Model(ring_chain((1, 2, 3), (4, 1, 2)), DEFAULT_QUORUM)
    state = play_steps(model, model.start((3,)), *STEPS_TO_READ_NEW)
    assert model.step(state, DECIDE_STEP) is None, "nobody has confirmed READ_NEW"
    state = play_steps(model, state, ("adopt", 1, 1))
    assert model.step(state, DECIDE_STEP) is None, "2 and 3 would still answer by READ_OLD"
    state = play_steps(model, state, ("adopt", 2, 1), DECIDE_STEP, ("deliver", 0, 4), ("deliver", 0, 1))
    assert model.acknowledged(3, state.writes[0][1])
    assert state.versions[3] == 1, "3 alone lags, and is no read quorum"


def joint_tally(sides, asked, gone) -> PutTally:
    coordinator, *others = asked
    tally = PutTally(2, coordinator, tuple(others))
    tally.joint = JointPutTally((2, 2), sides, asked, gone)
    return tally


def joint_put(strict: bool, dead: tuple[int, ...]) -> Need:
    """Return the verdict of a put in stage READ_OLD while replicas change from {1, 2, 3} to {4, 1, 2}. Node 5 is the
    fallback."""
    placed = JointPlacements(ring_chain((1, 2, 3, 5), (4, 1, 2, 5))[1]).of(0, 3)
    assert placed.sides == ((1, 2, 3), (4, 1, 2)) and placed.fallbacks == (5,)
    asked = {home: home for home in placed.write_replicas if home not in dead or strict}
    gone = [home for home in placed.write_replicas if home in dead]
    if gone and not strict:
        asked[5] = gone[-1]
    tally = joint_tally(placed.sides, asked, ())
    for node in asked:
        (tally.on_failed if node in dead else tally.on_acknowledged)(node)
    return tally.quorum


def joint_put_of_four(dead: tuple[int, ...]) -> Need:
    """Return the verdict of such a put among four nodes that are all replicas. The `dead` ones are known to be down."""
    placed = JointPlacements(ring_chain((1, 2, 3), (4, 1, 2))[1]).of(0, 3)
    assert placed.fallbacks == ()
    tally = joint_tally(placed.sides, {home: home for home in placed.write_replicas if home not in dead}, dead)
    if not tally.joint.suffice(tally.awaited):
        return Need.MISSED
    for node in list(tally.awaited):
        tally.on_acknowledged(node)
    return tally.quorum


def test_writes_continue_if_the_joining_node_dies() -> None:
    """This reproduces the fault of scylladb#4488."""
    for strict in (True, False):
        assert joint_put(strict, dead=()) is Need.MET
        assert joint_put(strict, dead=(4,)) is Need.MET
        assert joint_put(strict, dead=(3,)) is Need.MET
        assert joint_put(strict, dead=(3, 4)) is Need.MET
    assert joint_put(False, dead=(1, 4)) is Need.MET, "a fallback of the joiner counts for its side"
    assert joint_put(True, dead=(1, 4)) is Need.MISSED, "what a strict bucket gives up until the plan is aborted"
    for dead in ((1, 4), (2, 4), (1, 3), (1,), (4,)):
        assert joint_put_of_four(dead) is Need.MET, "where no fallback is left, a side borrows from the other"
    assert joint_put_of_four((1, 2)) is Need.MET, "two nodes hold it"
    assert joint_put_of_four((1, 2, 3)) is Need.MISSED
    joint = ring_chain((1, 2, 3, 5), (4, 1, 2, 5))[1]
    waiting = may_advance(JointPlacements(joint), dict.fromkeys((1, 2, 3, 5), 2), {}, [DEFAULT_QUORUM])
    assert waiting is not None and waiting.members == (4,), "no stage comes that would read the dead joiner"
    assert JointPlacements(abort(joint)).of(0, 3).sides == ((1, 2, 3),)


def test_no_two_replicas_share_a_host_at_any_plan_stage() -> None:
    ring = staged(create_ring("c" * 32, [on_host(number, f"h{(number + 1) // 2}") for number in range(1, 7)], 32))
    plan = plan_replace(ring, [1], [on_host(7, "h1")], [DEFAULT_QUORUM])
    reading_old = start(ring, plan)
    for stage in (ring, reading_old, next_stage(reading_old), finish_plan(reading_old)):
        hosts = {one.number: one.host for one in stage.members}
        placements = JointPlacements(stage)
        for partition in range(32):
            for side in placements.of(partition, 3).sides:
                assert len({hosts[number] for number in side}) == 3


def test_a_joining_node_serves_reads_only_once_it_has_the_data() -> None:
    """The preference list must not be empty just after a join, as it was in riak_core#228."""
    ring = ring_of(3)
    reading_old = start(ring, plan_join(ring, [member(4)], [DEFAULT_QUORUM]))
    for stage in (ring, reading_old, next_stage(reading_old), finish_plan(reading_old)):
        placements = JointPlacements(stage)
        for partition in range(16):
            placed = placements.of(partition, 3)
            assert len(placed.read_replicas) == 3
            if stage is reading_old:
                assert 4 not in placed.read_replicas
                assert placed.stores(4) == placed.changing
                assert placed.changing or 4 in placed.fallbacks


def test_a_joining_node_never_counts_as_an_old_replica() -> None:
    """With two nodes and n=3, the old replica list has a free place, but the newcomer must not take it."""
    ring = ring_of(2)
    placements = JointPlacements(start(ring, plan_join(ring, [member(3)], [DEFAULT_QUORUM])))
    for partition in range(16):
        placed = placements.of(partition, 3)
        assert (sorted(placed.sides[0]), sorted(placed.sides[1])) == ([1, 2], [1, 2, 3])


def test_a_ring_change_without_a_plan_keeps_the_list_of_departed_members() -> None:
    ring = msgspec.structs.replace(ring_of(3), departed=[Departed(9, "9" * 32)])
    side = plan_weight(ring, [1], 3, [DEFAULT_QUORUM]).after
    assert steady_ring(ring, side).departed == ring.departed
