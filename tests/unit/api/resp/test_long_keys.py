"""A command with an oversized key, in any argument position, gets one reply, and the connection stays usable."""

import pytest

from quorate.api.resp.command import Command
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.base.limits import KEY_BYTES_MAX
from tests.support.protocols.resp_session import Session, command, parse_replies

pytestmark = pytest.mark.cheap_cases

COMMANDS_ON_KEYS = [found for found in ALL_COMMANDS.values() if found.first_key and not found.count_at]


@pytest.mark.sample(30)
@pytest.mark.parametrize("found", COMMANDS_ON_KEYS, ids=lambda found: found.name)
def test_a_command_with_an_oversized_key_gets_one_reply_and_the_connection_stays_usable(found: Command) -> None:
    count = max(found.arguments_min, 4)
    for place in range(1, min(count, found.arguments_max)):
        session = Session()
        words = [b"0" if found.name.endswith("scan") else b"1"] * min(count, found.arguments_max)
        words[0], words[place] = found.name.encode(), b"k" * (KEY_BYTES_MAX + 1)
        session.receive(command(*words) + command("PING"))
        replies = parse_replies(b"".join(session.transport.written))
        assert len(replies) == 2, (words[0], place, replies)
