"""Where a node looks for members that are not at their address in the ring."""

from quorate.adapters.transport.roster import SeedAddresses

SEED_ADDRESSES = ["a:1", "b:1", "c:1"]


def test_dial_attempts_alternate_between_the_ring_address_and_the_next_seed_address() -> None:
    meeting = SeedAddresses(SEED_ADDRESSES)
    tried = [meeting.next(1, failures, ()) for failures in range(8)]
    assert tried[::2] == [""] * 4, "the ring may be right"
    assert sorted(tried[1:6:2]) == SEED_ADDRESSES and tried[7] == tried[1]
    assert SeedAddresses([]).next(1, 1, ()) == ""


def test_a_node_does_not_dial_seed_addresses_of_members_that_are_already_connected() -> None:
    meeting = SeedAddresses(SEED_ADDRESSES)
    assert {meeting.next(1, failures, ("a:1", "c:1")) for failures in (1, 3, 5)} == {"b:1"}
    assert meeting.next(1, 1, SEED_ADDRESSES) == ""


def test_a_node_dials_the_last_seen_address_of_a_member_once() -> None:
    meeting = SeedAddresses(SEED_ADDRESSES)
    meeting.saw(2, "c:1")
    assert [meeting.next(number, 0, ()) for number in (1, 2, 2)] == ["", "c:1", ""]
