"""Combining a small collection with a large one reads only the members of the large one that can matter."""

import pytest

from quorate.values.collections import members
from tests.support.scenarios.isolated_sessions import Clients

LARGE_SET_SIZE = 2_000


@pytest.fixture(scope="module")
def client():
    client = Clients().client()
    client.call("SADD", "large", *range(LARGE_SET_SIZE))
    client.call("ZADD", "ranked", *[number for number in range(LARGE_SET_SIZE) for _ in "12"])
    client.call("SADD", "small", 7, 1_500, "other")
    return client


@pytest.mark.sources
@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("SINTER large small", [b"1500", b"7"]),
        ("SINTER large absent", []),
        ("SDIFF small large", [b"other"]),
        ("SINTERSTORE result small large", 2),
        ("SINTERCARD 2 large small", 2),
        ("ZINTERCARD 2 large ranked LIMIT 5", 5),
        ("ZINTER 3 ranked small large WEIGHTS 2 1 1 WITHSCORES", [b"7", b"16", b"1500", b"3002"]),
        ("ZDIFF 2 small ranked", [b"other"]),
    ],
)
def test_combining_a_small_and_a_large_set_does_not_read_all_of_the_large_one(client, line, reply, monkeypatch):
    rows, bounded = [], members.bounded
    monkeypatch.setattr(members, "bounded", lambda found: (rows.append(row) or row for row in bounded(found)))
    assert client.call(*line.split()) == reply
    assert len(rows) < (LARGE_SET_SIZE // 3 if "LIMIT" in line else 10)


def test_commands_that_need_the_whole_large_collection_still_see_all_its_members(client):
    assert len(client.call("SDIFF", "large", "small")) == LARGE_SET_SIZE - 2
    assert client.call("ZINTERCARD", 2, "large", "ranked") == LARGE_SET_SIZE
