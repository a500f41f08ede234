"""The lists of live keys are bounded."""

from quorate.replica.sizes.live_keys import LISTS_BYTES_MAX, LiveKeys
from quorate.replica.sizes.meter import NEVER


def test_a_list_that_outgrows_the_memory_is_dropped_and_frees_its_room():
    live = LiveKeys()
    assert live.begin(b"huge", False, LISTS_BYTES_MAX) is None
    live.begin(b"small", False, 1)
    live.begin(b"growing", False, 1)
    live.note(b"growing", bytes(LISTS_BYTES_MAX), NEVER)
    live.note(b"small", b"key", NEVER)
    assert {prefix: list(one.keys) for prefix, one in live.lists.items()} == {b"small": [b"key"]}
