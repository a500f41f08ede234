"""Gossip agrees with a brute-force model: a merge keeps the newest state, versions only rise, and all nodes
converge."""

from functools import reduce
from operator import xor

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.errors import PeerError
from quorate.dynamo.gossip.gossip import (
    STATE_GROUPS,
    GossipDigest,
    GossipStates,
    GossipSyn,
    MemberState,
    StateTable,
    encode_state,
    next_generation,
)
from tests.support.clusters.gossip_cluster import (
    INITIAL_RING_RANK,
    GossipCluster,
    facts,
    make_gossip,
    member_id,
    members,
    states_in,
)
from tests.support.project.sampling import examples

ALL_MEMBERS = members(1, 2, 3, 17)
"""Member 17 is included because gossip puts it into the same group as member 1."""

states = st.builds(
    lambda number, generation, sequence, software: MemberState(
        number, member_id(number), generation, sequence, facts(number, software=software)
    ),
    st.sampled_from(sorted(ALL_MEMBERS)),
    st.integers(0, 2),
    st.integers(0, 2),
    st.sampled_from(["a", "b"]),
)

Key = tuple[int, int, bytes]


def key_of(state: MemberState) -> Key:
    return state.generation, state.sequence, encode_state(state)


def reference_merge(said: list[MemberState]) -> dict[int, MemberState]:
    """The reference model: the greatest state of each member, found by comparing all of them."""
    return {
        number: max((state for state in said if state.number == number), key=key_of)
        for number in sorted({state.number for state in said})
    }


def table_of(said: list[MemberState]) -> StateTable:
    table = StateTable()
    table.set_members(ALL_MEMBERS)
    for state in said:
        table.take(encode_state(state), state)
    return table


def merge(into: StateTable, other: StateTable) -> None:
    for state in states_in(other).values():
        into.take(encode_state(state), state)


@examples(40)
@given(st.lists(states, max_size=12), st.lists(states, max_size=12), st.randoms(use_true_random=False))
def test_merging_gossip_states_keeps_the_newest_state_of_each_member(
    left: list[MemberState], right: list[MemberState], random: object
) -> None:
    """The merge is commutative, associative and idempotent, because it equals the maximum of all announced states."""
    expected = reference_merge([*left, *right])
    shuffled = [*left, *right, *left]
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    one, other, mixed = table_of(left), table_of(right), table_of(shuffled)
    merge(one, other)
    merge(other, one)
    merge(one, one)
    for table in (one, other, mixed):
        assert states_in(table) == expected
        assert table.sums == one.sums
    for group in range(STATE_GROUPS):
        hashes = [
            xxh3_64_intdigest(encode_state(state))
            for state in expected.values()
            if state.number % STATE_GROUPS == group
        ]
        assert int.from_bytes(one.sums[8 * group : 8 * group + 8], "big") == reduce(xor, hashes, 0)


@examples(40)
@given(st.lists(states, max_size=12), st.lists(states, max_size=12))
def test_a_gossip_comparison_finds_what_each_side_lacks_and_little_else(
    left: list[MemberState], right: list[MemberState]
) -> None:
    here, there = table_of(left), table_of(right)
    ours, theirs = states_in(here), states_in(there)
    groups = here.differing_groups(there.sums)
    assert groups == sum(
        1 << group
        for group in range(STATE_GROUPS)
        if any(ours.get(number) != theirs.get(number) for number in ALL_MEMBERS if number % STATE_GROUPS == group)
    )
    newer, wanted = here.compare(groups, there.digest(groups))
    for number in ALL_MEMBERS:
        mine, yours = ours.get(number), theirs.get(number)
        if mine == yours:
            assert number not in newer and number not in wanted
        elif mine is None or (yours is not None and key_of(yours)[:2] > key_of(mine)[:2]):
            assert number in wanted and number not in newer
        elif yours is None or key_of(mine)[:2] > key_of(yours)[:2]:
            assert number in newer and number not in wanted
        else:
            assert number in newer and number in wanted, "one version, two states: both sides have to look"


actions = st.one_of(
    st.tuples(st.just("round"), st.just(0), st.just(0)),
    st.tuples(st.just("announce"), st.integers(1, 5), st.integers(0, 3)),
    st.tuples(st.just("restart"), st.integers(1, 5), st.integers(0, 3_000)),
    st.tuples(st.just("wipe"), st.integers(1, 5), st.integers(0, 3_000)),
    st.tuples(st.just("remove"), st.integers(3, 5), st.integers(1, 2)),
)


@examples(20)
@given(st.integers(0, 1_000), st.lists(actions, max_size=25))
def test_gossip_converges_on_all_nodes_and_versions_never_decrease(
    seed: int, history: list[tuple[str, int, int]]
) -> None:
    """Nodes restart or lose their disks while their clocks jump both ways. Members are removed or announce changes, and
    a third of all messages are lost."""
    cluster = GossipCluster(5, seed, loss=0.3)
    seen: dict[tuple[int, int], tuple[Key, object]] = {}

    def no_table_went_back() -> None:
        for owner, gossip in cluster.nodes.items():
            for number, state in states_in(gossip.table).items():
                before, incarnation = seen.get((owner, number), (key_of(state), gossip))
                assert incarnation is not gossip or key_of(state) >= before
                seen[owner, number] = key_of(state), gossip

    for action, number, argument in history:
        gossip = cluster.nodes.get(number)
        if action == "round":
            cluster.round()
        elif gossip is None:
            continue
        elif action == "announce":
            gossip.announce(replace(gossip.own.facts, bootstrapped=(0, argument)))
        elif action == "remove":
            rank = (0, cluster.nodes[argument].ring[1] + 1)
            cluster.rings.setdefault(rank, members(*(n for n in cluster.rings[0, rank[1] - 1] if n != number)))
            cluster.nodes[argument].set_ring(rank, cluster.rings[rank])
            if number not in cluster.rings[rank]:
                del cluster.nodes[number]
        else:
            previous = gossip.own.generation if action == "restart" else 0
            cluster.nodes[number] = make_gossip(
                number, cluster.rings[INITIAL_RING_RANK], next_generation(previous, argument)
            )
            cluster.nodes[number].set_ring(gossip.ring, cluster.rings[gossip.ring])
        no_table_went_back()
    cluster.loss = 0.0
    # Members that the newest ring has removed get no gossip, and need not agree.
    newest = max(gossip.ring for gossip in cluster.nodes.values())
    for number in sorted(cluster.nodes):
        if number not in cluster.rings[newest]:
            del cluster.nodes[number]
    cluster.rounds_until(lambda gossip: gossip.ring == newest)
    cluster.rounds_until_agreed()
    no_table_went_back()


counts = st.integers(0, 2**63 - 1)
invalid_messages = st.one_of(
    st.builds(GossipSyn, st.tuples(counts, counts), st.binary(min_size=8 * STATE_GROUPS, max_size=8 * STATE_GROUPS)),
    st.builds(
        GossipDigest,
        st.tuples(counts, counts),
        st.integers(0, 2**STATE_GROUPS - 1),
        st.integers(0, 30).flatmap(lambda entries: st.binary(min_size=20 * entries, max_size=20 * entries)),
    ),
    st.builds(
        GossipStates,
        st.tuples(counts, counts),
        st.lists(st.one_of(st.binary(max_size=40), states.map(encode_state)), max_size=8),
        st.lists(st.integers(1, 2**32 - 1), max_size=8),
    ),
    st.builds(GossipDigest, st.just(INITIAL_RING_RANK), st.just(3), st.binary(max_size=100)),
)


@examples(25)
@given(st.lists(invalid_messages, max_size=20))
def test_invalid_gossip_is_not_stored_and_nodes_still_converge_afterwards(
    messages: list[GossipSyn | GossipDigest | GossipStates],
) -> None:
    gossip, peer = make_gossip(1, ALL_MEMBERS), make_gossip(2, ALL_MEMBERS)
    for message in messages:
        try:
            heard = gossip.receive(message)
        except PeerError:
            continue
        assert heard.answer is None or len(msgspec.msgpack.encode(heard.answer)) < 2_000
    assert set(states_in(gossip.table)) <= set(ALL_MEMBERS)
    assert gossip.ring == INITIAL_RING_RANK and gossip.own.facts == facts(1)
    cluster = GossipCluster(2)
    cluster.nodes = {1: gossip, 2: peer}
    for _ in range(2):
        cluster.converse(2, 1, GossipSyn(INITIAL_RING_RANK, peer.table.sums))
    assert states_in(gossip.table) == states_in(peer.table)


@examples(50)
@given(st.binary(max_size=200), st.integers(0, 80), st.integers(0, 255))
def test_a_damaged_gossip_state_decodes_to_a_valid_state_or_is_refused(junk: bytes, place: int, byte: int) -> None:
    damaged = bytearray(encode_state(MemberState(2, member_id(2), 5, 0, facts(2))))
    damaged[place % len(damaged)] = byte
    gossip = make_gossip(1, ALL_MEMBERS)
    heard = gossip.receive(GossipStates(INITIAL_RING_RANK, [junk, bytes(damaged)], []))
    assert len(heard.changed) + heard.ignored + heard.refuted >= 1
    assert set(states_in(gossip.table)) <= set(ALL_MEMBERS)
