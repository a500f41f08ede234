"""How long a node remembers that it has lost contact with a member."""

from quorate.values.versions.lost_contacts import LOSSES_MAX, LostContacts


def test_a_lost_contact_is_forgotten_only_after_the_member_has_been_connected_long_enough():
    losses = LostContacts(100)
    losses.on_lost(1, (7_000, 7_000), (), 0)
    assert losses.losses_affecting([1], 5_000) == [(7_000, 7_000, True)]
    losses.on_returned(1, 5_000)
    losses.on_lost(1, (12_060, 12_060), (), 5_060)
    losses.on_returned(1, 9_000)
    times = [[loss.last_ms for loss in losses.losses_affecting([1], now_ms)] for now_ms in (9_030, 9_050, 9_100)]
    assert times == [[7_000, 12_060], [12_060], []]


def test_a_loss_of_contact_is_recorded_only_for_the_members_that_were_unreachable():
    losses = LostContacts(100)
    losses.on_lost(1, (7_000, 7_000), [2], 0)
    assert [len(losses.losses_affecting([member], 1)) for member in (1, 2, 3)] == [1, 1, 0]


def test_hints_are_expected_for_as_long_as_the_returned_member_was_away():
    losses = LostContacts(600_000)
    losses.on_lost(1, (7_000, 7_000), (), 0)
    losses.on_returned(1, 60_000)
    assert [losses.losses_affecting([1], now_ms)[0].awaits_hints for now_ms in (119_000, 121_000)] == [True, False]


def test_many_losses_of_contact_take_little_space_and_none_is_forgotten():
    losses, times = LostContacts(100), [number * number for number in range(500)]
    for time in times:
        losses.on_lost(1, (time, time), (), time)
    found = losses.losses_affecting([1], times[-1])
    assert len(found) == LOSSES_MAX
    assert all(any(loss.first_ms <= time <= loss.last_ms for loss in found) for time in times)
