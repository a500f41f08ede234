"""How long a node remembers that it has lost contact with a member."""

from quorate.core.membership.lost_contacts import LOSSES_MAX, LostContacts


def test_a_loss_settles_only_by_time_in_contact():
    losses = LostContacts(100)
    losses.on_lost(1, 7_000, 0)
    assert losses.unsettled([1], 5_000) == [(7_000, 7_000)]
    assert losses.unsettled([2], 5_000) == []
    losses.on_returned(1, 5_000)
    losses.on_lost(1, 12_060, 5_060)
    losses.on_returned(1, 9_000)
    assert losses.unsettled([1], 9_030) == [(7_000, 7_000), (12_060, 12_060)]
    assert losses.unsettled([1], 9_050) == [(12_060, 12_060)]
    assert losses.unsettled([1], 9_100) == []


def test_many_losses_take_little_room_and_none_is_forgotten():
    losses, times = LostContacts(100), [number * number for number in range(500)]
    for time in times:
        losses.on_lost(1, time, time)
    periods = losses.unsettled([1], times[-1])
    assert len(periods) == LOSSES_MAX
    assert all(any(first <= time <= last for first, last in periods) for time in times)
