"""The natural declaration of a command finds its keys."""

import pytest

from quorate.api.resp.call import on_keys
from quorate.api.resp.command import WRITE


@pytest.mark.parametrize(
    ("line", "positions", "count_at", "keys"),
    [
        (b"PAIRS 2 a 1 b 2 EX 9", (2, 2, 2), 1, [b"a", b"b"]),
        (b"PAIRS 999999999999999999 a 1", (2, 2, 2), 1, [b"a"]),
        (b"STORE to 2 a b WEIGHTS 1 2", (1, 1, 1), 2, [b"to", b"a", b"b"]),
    ],
)
def test_counted_keys_follow_their_step(line, positions, count_at, keys):
    command = on_keys("new", None, 3, 99, "", WRITE, "string", positions, count_at)
    assert command.keys(line.split()) == keys and not command.on_one_key
