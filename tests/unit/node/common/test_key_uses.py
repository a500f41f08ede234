"""The table of recent uses is bounded."""

from quorate.node.common.parts.key_uses import GENERATION_KEYS_MAX, KeyUses


def test_only_keys_that_are_used_again_outlast_two_generations():
    uses = KeyUses()
    uses.set_time(7)
    uses.note(b"once")
    for number in range(2 * GENERATION_KEYS_MAX + 10):
        uses.note(b"%d" % number if number % 50_000 else b"often")
    assert (uses.used_ms(b"once"), uses.used_ms(b"often")) == (0, 7)
