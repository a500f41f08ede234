"""Connection and server commands get the same replies from Quorate and from Redis 7."""

import pytest

from tests.oracle.episodes import Connect

pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]

COMMAND_LINES = """
ROLE; CONFIG RESETSTAT; CLIENT UNBLOCK 999; CLIENT UNBLOCK 999 SOON; CLIENT UNBLOCK x; CLIENT KILL ID 999;
CLIENT KILL ID 0; CLIENT KILL 10.0.0.1:1; CLIENT KILL TYPE pubsub; CLIENT KILL TYPE other; CLIENT KILL SKIPME maybe;
CLIENT REPLY ON; CLIENT REPLY SKIP; INCR n; INCR n; CLIENT REPLY OFF; INCR n; CLIENT REPLY ON; CLIENT REPLY LATER;
GET n; WAIT 0 0; WAIT 0 x; WAIT 0 -1; CLIENT GETREDIR; CLIENT CACHING YES; CLIENT TRACKING ON REDIRECT 999;
CLIENT TRACKING ON PREFIX a; CLIENT TRACKING ON OPTIN; CLIENT CACHING NO; CLIENT TRACKINGINFO; CLIENT TRACKING OFF
"""
COMMANDS_WITHOUT_REPLY = 4


def test_client_commands_reply_as_in_redis(connect: Connect) -> None:
    commands, answers = [line.encode().split() for line in COMMAND_LINES.split(";")], []
    for side in connect(2):
        side.send([*commands, [b"LASTSAVE"], [b"CLIENT", b"INFO"]])
        *replies, saved, info = side.receive(len(commands) - COMMANDS_WITHOUT_REPLY + 2)
        answers.append((replies, type(saved), {field.partition(b"=")[0] for field in info.split()}))
    redis, quorate = answers
    assert redis[:2] == quorate[:2]
    assert redis[2] - quorate[2] == {b"fd", b"rbs", b"rbp", b"events"}
