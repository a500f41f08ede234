"""A MULTI is refused as a whole exactly if a bucket would refuse one of its commands alone."""

from __future__ import annotations

import pytest

from quorate.api.resp.command import NOT_IN_TRANSACTIONS
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.node.crdt.elements import LIST
from tests.unit.isolated_sessions import Clients

WELL_FORMED = """
    SET k v NX; SET k v xx; SET k v IFEQ v; SET k v EX 5 GET; SET NX NX; DELEX k IFEQ v; EXPIRE k 5 GT;
    PEXPIREAT k 5 NX; BITFIELD k GET u8 0; BITFIELD k INCRBY u8 0 1; BITOP AND k k j; BITOP AND k j; RENAMENX k j;
    COPY k j; ZADD k NX 1 m; KV.PUT k v IF ABSENT; KV.DEL k IF PRESENT; LINSERT k BEFORE a b; LMOVE k j LEFT LEFT;
    BLMOVE k j LEFT LEFT 1; LMPOP 1 k LEFT; BLMPOP 1 1 k LEFT; ZMPOP 1 k MIN; BZMPOP 1 1 k MIN; EVAL return 1 k;
    EVAL_RO return 1 k; EVAL return 0; XADD k * f v; XTRIM k MAXLEN 1; XREAD STREAMS k 0;
    XREADGROUP GROUP g c STREAMS k >; XGROUP CREATE k g 0; XINFO STREAM k
"""


def examples():
    """Each command on keys with its fewest arguments, and the forms that options decide."""
    given = [one.split() for one in WELL_FORMED.split(";")] + [["KV.PUT", "k", "[]", "TYPE", MEDIA_TYPES[LIST]]]
    return given + [
        [one.name, *["1"] * (one.arguments_min - 1)]
        for one in ALL_COMMANDS.values()
        if one.first_key and NOT_IN_TRANSACTIONS not in one.flags
    ]


@pytest.fixture
def client():
    return Clients(defaults=BucketProperties(n=1, r=1, w=1)).client()


def test_an_always_writable_bucket_refuses_the_same_commands_alone_and_in_multi(client):
    refused = 0
    for words in examples():
        client.call("DEL", "k", "j", "1")
        alone = str(client.call(*words))
        queued = client.together(("MULTI",), tuple(words), ("DISCARD",))[1]
        if "conflicts=none" in alone:
            refused += 1
            assert "conflicts=none" in str(queued), words
        elif not alone.startswith(("ERR", "NOSCRIPT")) or words[0] in ("RENAME", "COPY"):
            assert queued == b"QUEUED", words
    assert refused > 50


def test_nothing_of_a_refused_multi_is_applied(client):
    client.call("SET", "accounts:ann", 100)
    *_, result = client.together(("MULTI",), ("DECRBY", "accounts:ann", 30), ("LPUSH", "payouts:q", "ann"), ("EXEC",))
    assert result.startswith("EXECABORT")
    assert client.call("GET", "accounts:ann") == b"100"


@pytest.mark.parametrize(
    ("line", "is_refused"),
    [
        ("INCR stock:k", True),
        ("DEL carts:k stock:k", True),
        ("GETEX stock:k EX 5", True),
        ("GETEX stock:k", False),
        ("COPY stock:k carts:k", False),
    ],
)
def test_a_read_only_bucket_refuses_a_multi_that_writes_it(client, line, is_refused):
    client.call("KV.BUCKET", "stock", "read_only=true")
    *_, result = client.together(("MULTI",), ("INCR", "carts:n"), tuple(line.split()), ("EXEC",))
    assert str(result).startswith("EXECABORT") == is_refused
    assert client.call("EXISTS", "carts:n") != is_refused
