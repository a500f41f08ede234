"""Which nodes may connect: members, guests from newer rings, and departing members that still hand over data."""

import msgspec
import pytest

from quorate.adapters.transport.roster import Roster
from quorate.base.members import Departed, Member
from tests.support.protocols.peer_cluster import make_member, member_id

MEMBERS = [make_member(number) for number in (1, 2, 3)]


def departed_members(*numbers: int) -> list[Departed]:
    return [Departed(number, member_id(number)) for number in numbers]


def make_roster(members: list[Member] = MEMBERS) -> Roster:
    made = Roster(1)
    assert made.change(members, [], []) == []
    return made


def test_members_are_admitted_under_their_own_id_only() -> None:
    made = make_roster()
    assert made.own == MEMBERS[0] and sorted(made.members) == [2, 3]
    assert made.admits(MEMBERS[1])
    assert not made.admits(msgspec.structs.replace(MEMBERS[1], id="ab" * 16))


def test_a_peer_outside_the_ring_is_admitted_only_with_an_unused_number_and_id() -> None:
    made = make_roster()
    made.change(MEMBERS, departed_members(5), [])
    assert made.admits(make_member(6))
    for number in (-1, 0, 1, 4, 5):
        assert not made.admits(make_member(number)), number
    assert not made.admits(msgspec.structs.replace(make_member(6), id=member_id(5)))


def test_a_node_outside_the_ring_admits_only_newcomers_with_higher_numbers() -> None:
    made = Roster(7)
    made.change(MEMBERS, [], [])
    assert made.own is None and not made.admits(make_member(6)) and made.admits(make_member(8))


def test_peers_outside_the_ring_are_limited_in_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.adapters.transport.roster.MEMBERS_MAX", 2)
    made = make_roster()
    for number in (4, 5):
        made.add_guest(make_member(number))
    assert made.admits(make_member(5)) and not made.admits(make_member(6))
    made.forget_guest(4)
    assert made.peer(4) is None and made.admits(make_member(6))


def test_a_ring_change_admits_keeps_or_drops_a_peer_that_was_outside_the_ring() -> None:
    made = make_roster()
    for number in (4, 5, 6):
        made.add_guest(make_member(number))
    other = msgspec.structs.replace(make_member(5), id="ab" * 16)
    assert made.change([*MEMBERS, make_member(4)], [], []) == []
    made.forget_guest(4)
    assert made.peer(4) == make_member(4), "a member is not forgotten with its connection"
    assert made.change([*MEMBERS, make_member(4), other], [], []) == [5]
    assert made.peer(6) is not None
    assert made.change([*MEMBERS, make_member(4), other, make_member(7)], [], []) == [6]


def test_a_removed_member_is_dropped_from_the_roster_unless_it_is_still_handing_over() -> None:
    made = make_roster()
    assert made.change(MEMBERS[:1], departed_members(2, 3), [2]) == [3]
    assert made.peer(2) == MEMBERS[1] and made.admits(MEMBERS[1]) and not made.admits(MEMBERS[2])
    assert [one.number for one in made.removed] == [3] and sorted(made.expected_members) == [2]
    assert made.change(MEMBERS[:1], departed_members(2, 3), [2]) == []
    assert made.change(MEMBERS[:1], departed_members(2, 3), []) == [2]
    assert made.peer(2) is None


def test_a_departing_member_may_reconnect_until_it_has_finished() -> None:
    made = make_roster()
    made.change(MEMBERS[:1], departed_members(2), [2])
    made.forget_guest(2)
    assert made.admits(MEMBERS[1])
    assert made.change(MEMBERS[:1], departed_members(2), [2]) == []
    assert made.peer(2) == MEMBERS[1]
    assert not made.admits(msgspec.structs.replace(MEMBERS[1], id="ab" * 16))
    assert made.change(MEMBERS[:1], departed_members(2), []) == [2]
    assert made.peer(2) is None and not made.admits(MEMBERS[1])


def test_a_departing_member_is_admitted_even_if_it_was_never_known_as_a_member() -> None:
    made = make_roster(MEMBERS[:1])
    made.change(MEMBERS[:1], departed_members(2), [2])
    assert made.admits(MEMBERS[1])


def test_a_departed_peer_may_reconnect_only_under_its_own_id() -> None:
    made = make_roster()
    made.add_guest(make_member(4))
    made.add_guest(msgspec.structs.replace(make_member(5), id="ab" * 16))
    assert made.change(MEMBERS, departed_members(4, 5), [4, 5]) == [5]
    assert made.admits(make_member(5))


def test_a_replaced_member_is_dropped_from_the_roster() -> None:
    made = make_roster()
    other = msgspec.structs.replace(MEMBERS[1], id="ab" * 16)
    assert made.change([MEMBERS[0], other, MEMBERS[2]], [], []) == [2]
    assert made.peer(2) == other


def test_a_member_whose_join_was_aborted_is_dropped_from_the_roster() -> None:
    """The member loses its connection, but may reconnect as an unknown node."""
    made = make_roster([*MEMBERS, make_member(4)])
    assert made.change(MEMBERS, [], []) == [4]
    assert made.peer(4) is None and made.admits(make_member(4))
