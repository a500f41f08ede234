"""A MULTI is refused as a whole exactly if a bucket would refuse one of its commands alone."""

import pytest

from quorate.api.resp.command import NOT_IN_TRANSACTIONS
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.elements.elements import LIST
from quorate.values.elements.media_types import MEDIA_TYPES
from tests.support.scenarios.isolated_sessions import Clients

WELL_FORMED_COMMANDS = """
    SET k v NX; SET k v xx; SET k v IFEQ v; SET k v EX 5 GET; SET NX NX; DELEX k IFEQ v; EXPIRE k 5 GT;
    PEXPIREAT k 5 NX; BITFIELD k GET u8 0; BITFIELD k INCRBY u8 0 1; BITOP AND k k j; BITOP AND k j; RENAMENX k j;
    COPY k j; ZADD k NX 1 m; KV.PUT k v IF ABSENT; KV.DEL k IF PRESENT; LINSERT k BEFORE a b; LMOVE k j LEFT LEFT;
    BLMOVE k j LEFT LEFT 1; LMPOP 1 k LEFT; BLMPOP 1 1 k LEFT; ZMPOP 1 k MIN; BZMPOP 1 1 k MIN; EVAL return 1 k;
    EVAL_RO return 1 k; EVAL return 0; XADD k * f v; XTRIM k MAXLEN 1; XREAD STREAMS k 0;
    XREADGROUP GROUP g c STREAMS k >; XGROUP CREATE k g 0; XINFO STREAM k; HEXPIRE k 5 FIELDS 1 f;
    HPERSIST k FIELDS 1 f; HGETEX k FIELDS 1 f; HSETEX k FIELDS 1 f v; HGETDEL k FIELDS 1 f; HTTL k FIELDS 1 f;
    HSETEX k FNX EX 5 FIELDS 1 f v; MSETNX k v j v; MSETNX k v j v k v
"""


def example_commands():
    """Return each command on keys with its fewest arguments, and variants whose options change their meaning."""
    given = [one.split() for one in WELL_FORMED_COMMANDS.split(";")] + [
        ["KV.PUT", "k", "[]", "TYPE", MEDIA_TYPES[LIST]]
    ]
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
    for words in example_commands():
        client.call("DEL", "k", "j", "1")
        alone = str(client.call(*words))
        queued = client.together(("MULTI",), tuple(words), ("DISCARD",))[1]
        if "conflicts=none" in alone:
            refused += 1
            assert "conflicts=none" in str(queued), words
        elif not alone.startswith(("ERR", "NOSCRIPT")) or words[0] in ("RENAME", "COPY"):
            assert queued == b"QUEUED", words
    assert refused > 40


def test_no_command_of_a_refused_multi_is_applied(client):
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
    client.call("KV.BUCKET", "carts", "conflicts=none")
    client.call("KV.BUCKET", "stock", "conflicts=none")
    client.call("KV.BUCKET", "stock", "read_only=true")
    *_, result = client.together(("MULTI",), ("INCR", "carts:n"), tuple(line.split()), ("EXEC",))
    assert str(result).startswith("EXECABORT") == is_refused
    assert client.call("EXISTS", "carts:n") != is_refused


@pytest.fixture
def mixed(client):
    """A client with keys in an always-writable bucket (`aw`) and in a `conflicts=none` bucket (`cn`)."""
    client.call("KV.BUCKET", "cn", "conflicts=none")
    client.together(("SADD", "aw:ids", 1), ("RPUSH", "cn:ids", 1), ("SET", "cn:o:1", "c"), ("SET", "aw:o:1", "a"))
    return client


def run_in_multi(client, *lines):
    return client.together(("MULTI",), *[tuple(line.split()) for line in lines], ("EXEC",))[-1]


@pytest.mark.parametrize("create", ["RPUSH cn:k x", "XADD cn:k * f v"])
def test_a_multi_that_restores_an_ordered_type_into_an_always_writable_bucket_is_refused(mixed, create):
    mixed.call(*create.split())
    restore = ("RESTORE", "aw:k", 0, mixed.call("DUMP", "cn:k"))
    assert mixed.together(("MULTI",), ("DEL", "aw:ids"), restore, ("EXEC",))[-1].startswith("EXECABORT")
    assert mixed.call("EXISTS", "aw:ids") == 1


@pytest.mark.parametrize(
    "sort", ["SORT aw:ids BY nosort GET cn:o:*", "SORT cn:ids GET aw:o:*", "SORT_RO cn:ids GET o_*"]
)
def test_a_transaction_is_refused_if_its_sort_reads_an_always_writable_bucket(mixed, sort):
    assert run_in_multi(mixed, "SET cn:o:1 new", sort).startswith("EXECABORT")
    assert mixed.call("GET", "cn:o:1") == b"c"


def test_a_sort_in_a_transaction_cannot_look_up_always_writable_keys():
    client = Clients().client()
    client.call("KV.BUCKET", "aw", "conflicts=siblings", "n=1", "r=1", "w=1")
    client.call("RPUSH", "ids", "aw:1")
    debit, refusal, pushed = run_in_multi(client, "DECRBY n 5", "SORT ids BY nosort GET *->name", "RPUSH q x")
    assert (debit, pushed) == (-5, 1) and "conflicts=none" in refusal
    script = "redis.call('DEL', 'q') return redis.call('SORT', 'ids', 'BY', 'nosort', 'GET', '*->name')"
    assert "conflicts=none" in client.call("EVAL", script, 0)
    assert client.call("LLEN", "q") == 1


def test_one_read_only_key_among_many_aborts_a_multi(client):
    client.call("KV.BUCKET", "stock", "read_only=true")
    keys = [f"carts:{number}" for number in range(1_000)]
    assert run_in_multi(client, " ".join(["DEL", *keys, "stock:k", *keys])).startswith("EXECABORT")
