"""The table of recent uses is bounded."""

from quorate.node.common.limits.key_uses import GENERATION_BYTES_MAX, KeyUses


def test_only_keys_that_are_used_again_outlast_two_generations():
    uses = KeyUses()
    uses.set_time(7)
    uses.note(b"once")
    for number in range(2 * GENERATION_BYTES_MAX // 1_000):
        uses.note(b"%1000d" % number if number % 5_000 else b"often")
    assert (uses.used_ms(b"once"), uses.used_ms(b"often")) == (0, 7)
