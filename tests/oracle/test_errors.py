"""Error messages begin with Redis's wording, because client libraries match on it. Quorate may append advice."""

from random import Random

import pytest

from tests.oracle.episodes import Connect, as_cli_arguments
from tests.oracle.known import CONDITIONAL_LINES, SUPPORTED_LINES
from tests.oracle.replies import Error

pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]

COMMANDS_PER_LINE = 6
DIFFERING_MESSAGES = {
    # HyperLogLogs are a separate type in Quorate, so a string is refused like any other type.
    "WRONGTYPE Key is not a valid HyperLogLog string value.": "WRONGTYPE Operation against a key",
    # INCRBYFLOAT adds an infinity to a non-numeric value. Quorate checks the argument before it reads the key.
    "ERR value is not a valid float": "ERR increment would produce NaN or Infinity",
}


@pytest.mark.parametrize("connect", ["none"], indirect=True)
def test_errors_begin_with_the_same_words_as_in_redis(connect: Connect, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "quorate.audit")
    redis, quorate = connect(2)
    compared, different = set(), {}
    for line in [*SUPPORTED_LINES, *CONDITIONAL_LINES]:
        random = Random(line.text)
        commands = [line.draw(random) for _ in range(COMMANDS_PER_LINE)]
        redis.send(commands)
        quorate.send(commands)
        for command, wanted, reply in zip(
            commands, redis.receive(COMMANDS_PER_LINE), quorate.receive(COMMANDS_PER_LINE), strict=True
        ):
            if isinstance(wanted, Error) and wanted == reply:
                compared.add(wanted.message)
                if not reply.message.startswith(
                    (wanted.message, DIFFERING_MESSAGES.get(wanted.message, wanted.message))
                ):
                    different[wanted.message] = f"{as_cli_arguments(command)}: {reply.message}"
    assert len(compared) > 50 and different == {}
