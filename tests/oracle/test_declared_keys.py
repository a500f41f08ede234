"""Each command declares the same keys as in Redis. Rights, ordering and transactions depend on them."""

from random import Random

import pytest

from tests.oracle.episodes import Connect, as_cli_arguments
from tests.oracle.known import CONDITIONAL_LINES, REDIS_8, SUPPORTED_LINES

REDIS = "redis-server-8"
UNBALANCED_READ = "XREAD STREAMS stream stream id"
"""Both servers refuse this command, but Redis still names a key for it."""
pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs(REDIS)]


@pytest.mark.parametrize("connect", ["none"], indirect=True)
def test_command_getkeys_replies_as_in_redis(connect: Connect) -> None:
    redis, quorate = connect(2)
    compared, different = 0, []
    for line in [*SUPPORTED_LINES, *CONDITIONAL_LINES, *REDIS_8]:
        command = line.draw(Random(line.text))
        for side in (redis, quorate):
            side.send([[b"COMMAND", b"GETKEYS", *command]])
        (wanted,), (reply,) = redis.receive(1), quorate.receive(1)
        if isinstance(wanted, list) and line.text != UNBALANCED_READ:
            compared += 1
            if wanted != reply:
                different.append(f"{as_cli_arguments(command)}: {reply}, not {wanted}")
    assert compared > 300 and different == []
