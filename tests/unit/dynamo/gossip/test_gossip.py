"""Gossip: a node's state reaches all members in O(log n) rounds, and the states of non-members are ignored."""

import math

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.errors import CallerError, PeerError
from quorate.base.limits import MEMBERS_MAX
from quorate.dynamo.gossip.gossip import (
    DIGEST_ENTRY,
    GENERATION_MAX,
    MESSAGE_STATES_BYTES_MAX,
    SEQUENCE_MAX,
    STATE_BYTES_MAX,
    STATE_GROUPS,
    Gossip,
    GossipDigest,
    GossipResult,
    GossipStates,
    GossipSyn,
    MemberState,
    decode_state,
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

pytestmark = pytest.mark.cheap_cases

TWO_MEMBERS = members(1, 2)


def deliver_states(gossip: Gossip, *states: MemberState) -> None:
    """Deliver these states to `gossip`."""
    gossip.receive(GossipStates(INITIAL_RING_RANK, [encode_state(state) for state in states], []))


def make_member_state(number: int, generation: int, sequence: int = 0, software: str = "0.1.0") -> MemberState:
    return MemberState(number, member_id(number), generation, sequence, facts(number, software=software))


# --- a single gossip exchange ---


def test_both_sides_of_a_gossip_exchange_learn_new_member_states() -> None:
    cluster = GossipCluster(2)
    syn = GossipSyn(INITIAL_RING_RANK, cluster.nodes[1].table.sums)
    assert cluster.converse(1, 2, syn) == 4
    assert (
        states_in(cluster.nodes[1].table)
        == states_in(cluster.nodes[2].table)
        == {1: cluster.nodes[1].own, 2: cluster.nodes[2].own}
    )


def test_a_gossip_exchange_between_equal_tables_needs_only_the_first_message() -> None:
    cluster = GossipCluster(2)
    cluster.rounds_until_agreed()
    begun = cluster.nodes[1].round(cluster.rng)
    assert begun is not None and cluster.converse(1, *begun) == 1


def test_announcing_the_same_state_again_changes_nothing() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    assert not gossip.announce(gossip.own.facts)
    assert gossip.announce(replace(gossip.own.facts, bootstrapped=(0, 4)))
    assert (gossip.own.generation, gossip.own.sequence) == (1_000, 1)


def test_a_gossiped_change_is_reported_once() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    message = GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(2, 5))], [])
    assert gossip.receive(message).changed == (2,)
    assert gossip.receive(message).changed == ()


def test_gossip_skips_nodes_that_are_down_and_a_lone_node_sends_nothing() -> None:
    cluster = GossipCluster(3)
    picked = {begun[0] for _ in range(50) if (begun := cluster.nodes[1].round(cluster.rng, down={3})) is not None}
    assert picked == {2}
    assert cluster.nodes[1].round(cluster.rng, down={2, 3}) is None
    assert make_gossip(1, members(1)).round(cluster.rng) is None
    assert make_gossip(1, members(2, 3)).round(cluster.rng) is None, "it is not in the ring that it holds"


# --- rounds ---


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("loss", "per_doubling", "besides"), [(0.0, 1.0, 2.0), (0.2, 2.0, 8.0)])
@pytest.mark.parametrize("size", [8, 16, 64, pytest.param(256, marks=pytest.mark.slow)])
def test_gossip_spreads_states_and_rings_to_all_nodes_in_logarithmically_many_rounds(
    size: int, loss: float, per_doubling: float, besides: float
) -> None:
    cluster = GossipCluster(size, seed=size, loss=loss)
    limit = math.floor(per_doubling * math.log2(size) + besides)
    for attempt in range(12 if size == 256 else 40):
        number = 1 + cluster.rng.below(size)
        gossip, rank = cluster.nodes[number], (0, 2 + attempt)
        gossip.announce(replace(gossip.own.facts, confirmed=rank))
        own = gossip.own
        cluster.rounds_until(lambda other: other.table.state(number) == own, limit)  # noqa: B023
        cluster.rings[rank] = cluster.rings[INITIAL_RING_RANK]
        gossip.set_ring(rank, cluster.rings[rank])
        cluster.rounds_until(lambda other: other.ring == rank, limit)  # noqa: B023


@pytest.mark.slow
def test_gossip_in_a_quiet_cluster_costs_each_node_the_same_at_any_cluster_size() -> None:
    costs = []
    for size in (4, 64, 256):
        cluster = GossipCluster(size)
        cluster.rounds_until_agreed()
        cluster.bytes = cluster.messages = 0
        for _ in range(3):
            cluster.round()
        assert cluster.messages == 3 * size
        costs.append(cluster.bytes / size / 3)
    assert costs[0] == costs[1] == costs[2] < 200


@pytest.mark.slow
def test_gossiping_one_change_sends_only_a_small_part_of_the_table() -> None:
    cluster = GossipCluster(256)
    cluster.rounds_until_agreed()
    cluster.largest_bytes = 0
    gossip = cluster.nodes[9]
    gossip.announce(replace(gossip.own.facts, leaving=True))
    cluster.rounds_until_agreed()
    assert cluster.largest_bytes < 256 * DIGEST_ENTRY.size / STATE_GROUPS + 50


def test_gossip_states_too_large_for_one_message_arrive_page_by_page() -> None:
    size = 300
    everyone = members(*range(1, size + 1))
    full, empty = make_gossip(1, everyone), make_gossip(2, everyone)
    long = "a" * 250
    for number in range(3, size + 1):
        crowded = replace(facts(number), peer_address=long, client_address=long, http_address=long)
        deliver_states(full, MemberState(number, member_id(number), 1, 0, crowded))
    cluster = GossipCluster(2)
    cluster.nodes = {1: full, 2: empty}
    conversations = 0
    while states_in(empty.table) != states_in(full.table):
        conversations += 1
        cluster.converse(2, 1, GossipSyn(INITIAL_RING_RANK, empty.table.sums))
        assert conversations < 10
    assert conversations > 3
    assert cluster.largest_bytes < MESSAGE_STATES_BYTES_MAX + 4 * size


def test_each_gossip_page_begins_where_the_previous_one_ended() -> None:
    """Otherwise every peer would send the same first page, and the last member's state would take long to arrive."""
    everyone = members(*range(1, 301))
    full = make_gossip(1, everyone)
    long = "a" * 250
    for number in range(2, 301):
        crowded = replace(facts(number), peer_address=long, client_address=long, http_address=long)
        deliver_states(full, MemberState(number, member_id(number), 1, 0, crowded))
    heard: dict[int, bool] = {}
    for _ in range(5):
        answer = full.receive(GossipStates(INITIAL_RING_RANK, [], sorted(everyone))).answer
        assert isinstance(answer, GossipStates) and answer.states
        for encoded in answer.states:
            state = decode_state(encoded)
            assert state is not None
            heard[state.number] = True
    assert sorted(heard) == sorted(everyone)


# --- incarnations of a node ---


def test_the_gossip_state_of_a_restarted_node_wins_although_its_clock_went_back() -> None:
    cluster = GossipCluster(3)
    old = cluster.nodes[1]
    for version in range(2, 9):
        old.announce(replace(old.own.facts, confirmed=(0, version)))
    cluster.rounds_until_agreed()
    generation = next_generation(old.own.generation, wall_ms=17)
    cluster.nodes[1] = make_gossip(1, cluster.rings[INITIAL_RING_RANK], generation, software="0.2.0")
    cluster.rounds_until_agreed()
    state = cluster.nodes[3].table.state(1)
    assert state is not None and state.facts.software == "0.2.0"
    assert cluster.nodes[1].own.generation == 1_001, "it had nothing to refute"


@pytest.mark.parametrize(
    ("previous", "wall_ms", "generation"),
    [
        (0, 1_700_000_000_000, 1_700_000_000_000),
        (1_700_000_000_000, 1_600_000_000_000, 1_700_000_000_001),
        (7, -5, 8),
        (7, 2**60, 8),
        (GENERATION_MAX, 5, GENERATION_MAX),
    ],
)
def test_gossip_generations_increase_even_if_the_clock_goes_back(previous: int, wall_ms: int, generation: int) -> None:
    assert next_generation(previous, wall_ms) == generation


def test_gossip_accepts_a_wiped_nodes_new_state_even_if_its_clock_is_behind() -> None:
    cluster = GossipCluster(3)
    old = cluster.nodes[1]
    old.announce(replace(old.own.facts, bootstrapped=(0, 9)))
    cluster.rounds_until_agreed()
    fresh = cluster.nodes[1] = make_gossip(1, cluster.rings[INITIAL_RING_RANK], next_generation(0, wall_ms=5))
    cluster.rounds_until_agreed()
    assert fresh.own.generation == 1_001
    state = cluster.nodes[2].table.state(1)
    assert state is not None and state.facts.bootstrapped == (0, 0), "nobody believes the earlier incarnation any more"


def test_a_node_refutes_gossip_about_its_earlier_incarnation() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    heard = gossip.receive(GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(1, 1_000, 6))], []))
    assert heard.refuted and heard.changed == ()
    assert gossip.own.generation == 1_001
    assert heard.answer == GossipStates(INITIAL_RING_RANK, [encode_state(gossip.own)], [])
    assert not gossip.receive(
        GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(1, 1_000, 6))], [])
    ).refuted


def test_conflicting_states_of_the_same_version_are_resolved_identically_everywhere() -> None:
    """Two processes with one identity, or a copied disk, must not make tables flip between two states."""
    one, other = make_member_state(3, 5, software="0.1.0"), make_member_state(3, 5, software="0.1.1")
    everyone = members(1, 2, 3)
    first, second = make_gossip(1, everyone), make_gossip(2, everyone)
    deliver_states(first, one, other)
    deliver_states(second, other, one)
    assert first.table.state(3) == second.table.state(3) == other
    cluster = GossipCluster(3)
    cluster.nodes = {1: make_gossip(1, everyone), 2: make_gossip(2, everyone)}
    deliver_states(cluster.nodes[1], one)
    deliver_states(cluster.nodes[2], other)
    for _ in range(2):
        cluster.round()
    assert cluster.nodes[1].table.state(3) == cluster.nodes[2].table.state(3) == other
    assert (
        make_gossip(1, TWO_MEMBERS)
        .receive(GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(1, 1_000, software="0.1.1"))], []))
        .refuted
    )


def test_a_node_ignores_gossip_about_itself_with_the_highest_possible_generation() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    heard = gossip.receive(
        GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(1, GENERATION_MAX, SEQUENCE_MAX))], [])
    )
    assert not heard.refuted and gossip.own.generation == 1_000


def test_an_overflowing_sequence_number_starts_the_next_generation() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    gossip.own = replace(gossip.own, sequence=SEQUENCE_MAX)
    assert gossip.announce(replace(gossip.own.facts, leaving=True))
    assert (gossip.own.generation, gossip.own.sequence) == (1_001, 0)


# --- members ---


def test_gossip_forgets_the_state_of_a_removed_member_and_never_accepts_it_again() -> None:
    cluster = GossipCluster(4)
    cluster.rounds_until_agreed()
    cluster.rings[0, 2] = members(1, 2, 3)
    cluster.nodes[1].set_ring((0, 2), cluster.rings[0, 2])
    del cluster.nodes[4]
    assert 4 not in states_in(cluster.nodes[1].table)
    heard = cluster.nodes[1].receive(GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(4, 99_999))], []))
    assert (heard.changed, heard.ignored) == ((), 1)
    cluster.rounds_until(lambda gossip: gossip.ring == (0, 2))
    cluster.rounds_until_agreed()
    assert all(list(states_in(gossip.table)) == [1, 2, 3] for gossip in cluster.nodes.values())
    late = GossipCluster(3)
    late.rings, late.nodes[1] = cluster.rings, cluster.nodes[1]
    for gossip in (late.nodes[2], late.nodes[3]):
        gossip.set_ring((0, 2), late.rings[0, 2])
    late.rounds_until_agreed()
    assert late.converse(1, 2, GossipSyn((0, 2), late.nodes[1].table.sums)) == 1, "nothing of it is left in the sums"


def test_gossip_states_of_non_members_are_ignored() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    impostor = MemberState(2, member_id(77), 99, 0, facts(2))
    heard = gossip.receive(
        GossipStates(INITIAL_RING_RANK, [encode_state(make_member_state(3, 5)), encode_state(impostor)], [])
    )
    assert (heard.changed, heard.ignored) == ((), 2)
    assert list(states_in(gossip.table)) == [1]
    digest = GossipDigest(INITIAL_RING_RANK, 1 << 3, DIGEST_ENTRY.pack(3, 5, 0, 0))
    assert gossip.receive(digest).answer is None, "and nobody is asked for them"


def test_a_member_number_that_gets_a_new_identity_loses_its_gossip_state() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    deliver_states(gossip, make_member_state(2, 5))
    gossip.set_ring((1, 1), {1: member_id(1), 2: member_id(88)})
    assert gossip.table.state(2) is None


def test_gossip_ignores_an_older_ring_and_ranks_a_forced_ring_above_unforced_ones() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    gossip.set_ring((1, 1), members(1, 2, 3))
    gossip.set_ring((0, 99), TWO_MEMBERS)
    assert gossip.ring == (1, 1)
    assert not gossip.receive(GossipStates((0, 99), [], [])).ring_newer
    assert gossip.receive(GossipStates((1, 2), [], [])).ring_newer


def test_a_joining_nodes_gossip_is_accepted_once_the_ring_includes_it() -> None:
    cluster = GossipCluster(3)
    cluster.rounds_until_agreed()
    cluster.rings[0, 2] = members(1, 2, 3, 4)
    cluster.nodes[4] = make_gossip(4, cluster.rings[0, 2])
    cluster.nodes[2].set_ring((0, 2), cluster.rings[0, 2])
    cluster.rounds_until(lambda gossip: gossip.ring == (0, 2) and gossip.table.state(4) == cluster.nodes[4].own)


def test_a_gossip_exchange_between_equal_tables_still_announces_a_newer_ring() -> None:
    ahead, behind = make_gossip(1, TWO_MEMBERS), make_gossip(2, TWO_MEMBERS)
    deliver_states(ahead, behind.own)
    deliver_states(behind, ahead.own)
    ahead.set_ring((0, 2), TWO_MEMBERS)
    heard = ahead.receive(GossipSyn(INITIAL_RING_RANK, behind.table.sums))
    assert heard.answer == GossipDigest((0, 2), 0, b"")
    assert behind.receive(heard.answer) == GossipResult(ring_newer=True)
    heard = behind.receive(GossipSyn((0, 2), ahead.table.sums))
    assert heard.ring_newer and heard.answer is None


# --- invalid input ---


def test_a_node_of_an_older_release_relays_gossip_fields_that_it_does_not_know() -> None:
    """In a rolling upgrade, a relayed state keeps the fields of a newer wire version, and its hash."""
    everyone = members(1, 2, 3)
    relay, end = make_gossip(1, everyone), make_gossip(2, everyone)
    array = msgspec.msgpack.decode(encode_state(make_member_state(3, 5)))
    array[-1].append("a fact of the next version")
    newer = msgspec.msgpack.encode(array)
    relay.receive(GossipStates(INITIAL_RING_RANK, [newer], []))
    answer = relay.receive(GossipStates(INITIAL_RING_RANK, [], [3])).answer
    assert isinstance(answer, GossipStates) and answer.states == [newer]
    end.receive(answer)
    deliver_states(relay, end.own)
    deliver_states(end, relay.own)
    assert relay.table.sums == end.table.sums


@pytest.mark.parametrize(
    "message",
    [
        GossipSyn(INITIAL_RING_RANK, b""),
        GossipSyn(INITIAL_RING_RANK, bytes(8 * STATE_GROUPS + 8)),
        GossipDigest(INITIAL_RING_RANK, 1, bytes(DIGEST_ENTRY.size - 1)),
        GossipDigest(INITIAL_RING_RANK, 1, bytes(DIGEST_ENTRY.size * (MEMBERS_MAX + 1))),
        GossipStates(INITIAL_RING_RANK, [bytes(MESSAGE_STATES_BYTES_MAX // 2)] * 3, []),
        GossipStates(INITIAL_RING_RANK, [b""] * (MEMBERS_MAX + 1), []),
        GossipStates(INITIAL_RING_RANK, [], [1] * (MEMBERS_MAX + 1)),
    ],
)
def test_oversized_gossip_messages_are_refused(message: GossipSyn | GossipDigest | GossipStates) -> None:
    with pytest.raises(PeerError):
        make_gossip(1, TWO_MEMBERS).receive(message)


def test_malformed_states_are_skipped_and_the_others_accepted() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    good = encode_state(make_member_state(2, 5))
    negative = msgspec.msgpack.encode([2, member_id(2), -1, 0, []])
    too_large = msgspec.msgpack.encode([*msgspec.msgpack.decode(good), "x" * STATE_BYTES_MAX])
    heard = gossip.receive(GossipStates(INITIAL_RING_RANK, [b"", b"\xc1", good[:-1], negative, too_large, good], []))
    assert (heard.changed, heard.ignored) == ((2,), 5)


def test_a_node_sends_no_state_that_its_peers_would_refuse() -> None:
    gossip = make_gossip(1, TWO_MEMBERS)
    too_long = replace(gossip.own.facts, peer_address="x" * 300 + ":1")
    many_bytes = replace(gossip.own.facts, **{f"{port}_address": "€" * 250 for port in ("peer", "client", "http")})
    for refused in (too_long, many_bytes):
        with pytest.raises(CallerError, match="shorten"):
            gossip.announce(refused)
    assert gossip.own.facts == facts(1) and gossip.own.sequence == 0
