"""KV.*: contexts, siblings, options, and documents."""

import json

import pytest

from quorate.base import limits
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.store import KeysRequest
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context
from tests.support.protocols.resp_session import Session


def test_puts_with_the_empty_context_add_siblings_and_a_put_without_one_replaces_them() -> None:
    session = Session()
    session.call("KV.PUT", "carts:alice", "milk", "TYPE", "text/plain")
    session.call("KV.PUT", "carts:alice", "eggs", "CTX", "")
    context, siblings = session.call("KV.GET", "carts:alice")
    now_ms = session.clock.wall_ms()
    assert siblings == [[b"milk", b"text/plain", now_ms, 0], [b"eggs", b"", now_ms, 0]]
    after = session.call("KV.PUT", "carts:alice", "both", "CTX", context)
    context, siblings = session.call("KV.GET", "carts:alice")
    assert [sibling[0] for sibling in siblings] == [b"both"]
    assert decode_context(after) == decode_context(context)
    session.call("KV.PUT", "carts:alice", "beside", "CTX", "")
    session.call("KV.PUT", "carts:alice", "the last")
    assert [sibling[0] for sibling in session.call("KV.GET", "carts:alice")[1]] == [b"the last"]


def test_an_absent_key_has_no_siblings_and_an_empty_context() -> None:
    session = Session()
    for version in (2, 3):
        session.call("HELLO", version)
        context, siblings = session.call("KV.GET", "carts:nobody")
        assert (decode_context(context).clock, siblings) == ({}, [])


@pytest.mark.parametrize("greeting", ["PING", "KV.CLUSTER", "KV.RING", "HELLO 3"])
def test_a_row_has_its_expiry_whatever_the_greeting_and_the_timeout(greeting: str) -> None:
    session = Session()
    session.call("KV.PUT", "k", "v", "TTL", 60)
    session.call(*greeting.split())
    for timeout_ms in (112, 900, 1000):
        (row,) = session.call("KV.GET", "k", "TIMEOUT", timeout_ms)[1]
        assert len(row) == 4 and row[3] > row[2]


def test_kv_command_options_are_passed_to_the_store() -> None:
    session = Session()
    session.call("kv.get", "b:k", "r", 1, "timeout", 250)
    context = session.call("KV.PUT", "k", "v")
    session.call("KV.PUT", "b:k:x", "v", "w", 3, "Ttl", 60, "OP", "id", "strict", "TIMEOUT", 99, "CTX", context)
    get, _, put = session.store.requests
    assert get == GetRequest(b"b", b"k", 1, 250)
    assert isinstance(put, PutRequest)
    assert put.operation != 0
    assert put == PutRequest(
        b"b",
        b"k:x",
        b"v",
        "",
        decode_context(context),
        w=3,
        ttl_ms=60_000,
        operation=put.operation,
        timeout_ms=99,
        strict=True,
    )


def test_a_write_whose_condition_is_not_met_returns_the_current_value_and_context() -> None:
    session = Session()
    first = session.call("KV.PUT", "b:k", "1", "IF", "absent")
    assert session.call("KV.PUT", "b:k", "2", "IF", "ABSENT") == session.call("KV.GET", "b:k")
    second = session.call("KV.PUT", "b:k", "2", "IF", first)
    for write in (["KV.PUT", "b:k", "3"], ["KV.DEL", "b:k"]):
        context, [[value, *_]] = session.call(*write, "IF", first)
        assert (context, value) == (second, b"2")
    assert isinstance(session.call("KV.DEL", "b:k", "IF", "PRESENT"), bytes)
    assert session.call("KV.DEL", "b:k", "IF", "PRESENT")[1] == []


def test_a_context_acts_as_a_condition_in_a_conflicts_none_bucket() -> None:
    session = Session()
    session.store.data.buckets = BucketTable().changed(b"b", {"conflicts": "none"})
    absent = session.call("KV.GET", "b:k")[0]
    first = session.call("KV.PUT", "b:k", "1", "CTX", absent)
    assert isinstance(first, bytes)
    session.call("KV.PUT", "b:k", "2")
    for seen in (absent, first, b""):
        assert session.call("KV.PUT", "b:k", "3", "CTX", seen)[1][0][0] == b"2"


def test_a_put_of_a_typed_value_can_have_a_condition() -> None:
    session = Session()
    kind = ("TYPE", "application/vnd.quorate.set+json")
    first = session.call("KV.PUT", "b:k", '["a"]', *kind, "IF", "ABSENT")
    assert isinstance(session.call("KV.PUT", "b:k", '["b"]', *kind, "IF", first), bytes)
    assert session.call("KV.PUT", "b:k", '["c"]', *kind, "IF", first)[1][0][0] == b'["b"]'


def test_two_puts_get_the_same_operation_id_only_if_their_op_options_are_equal() -> None:
    session = Session()
    for operation in ("a", "a", "b"):
        session.call("KV.PUT", "k", "v", "OP", operation)
    first, again, other = (request.operation for request in session.store.requests)
    assert first == again != other


def test_a_delete_removes_all_values_unless_it_has_a_context() -> None:
    session = Session()
    context = session.call("KV.PUT", "k", "old")
    session.call("KV.PUT", "k", "new", "CTX", "")
    session.call("KV.DEL", "k", "CTX", context)
    _, siblings = session.call("KV.GET", "k")
    assert [sibling[0] for sibling in siblings] == [b"new"]
    session.call("KV.DEL", "k")
    context, siblings = session.call("KV.GET", "k")
    assert siblings == []
    assert decode_context(context) != EMPTY_CONTEXT


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["KV.GET"], "wrong number of arguments for 'kv.get' command"),
        (["KV.GET", "b:" + "k" * 4097], "this one has 4097"),
        (["KV.GET", "k", "NX"], "unknown option 'NX'"),
        (["KV.GET", "k", "R"], "option R needs a value"),
        (["KV.GET", "k", "R", "two"], "R must be an integer; got 'two'"),
        (["KV.GET", "k", "R", "9" * 5000], "R must be an integer"),
        (["KV.GET", "k", "R", "0"], "R must be from 1 to 16; got 0"),
        (["KV.GET", "k", "R", "1", "r", "1"], "option R is given twice"),
        (["KV.GET", "k", "TIMEOUT", "60001"], "TIMEOUT (ms) must be from 1 to 60000"),
        (["KV.PUT", "k"], "wrong number of arguments"),
        (["KV.PUT", "k", "v", "CTX", "garbage!"], "malformed context"),
        (["KV.PUT", "k", "v", "CTX", "A" * 9000], "malformed context"),
        (["KV.PUT", "k", "v", "IF", "MAYBE"], "ABSENT, PRESENT or a context after IF: malformed"),
        (["KV.PUT", "k", "v", "IF", "ABSENT", "CTX", ""], "give either CTX or IF, not both"),
        (["KV.PUT", "k", "v", "TTL", "-1"], "TTL (seconds) must be from 0"),
        (["KV.PUT", "k", "v", "TYPE", "a\r\nb"], "TYPE must be printable ASCII"),
        (["KV.PUT", "k", "v", "TYPE", "é"], "TYPE must be printable ASCII"),
        (["KV.PUT", "k", "v", "TYPE", "t" * 128], "TYPE has at most 127 bytes"),
        (["KV.PUT", "k", "v", "OP", "x" * 65], "OP must have 1 to 64 bytes"),
        (["KV.DEL", "k", "TTL", "1"], "unknown option 'TTL'"),
        (["KV.KEYS", "a:b"], "must not contain colons"),
        (["KV.KEYS", "a", "LIMIT", "1001"], "LIMIT must be from 1 to 1000"),
        (["KV.KEYS", "a", "CURSOR", "é"], "CURSOR did not come from an earlier page"),
        (["KV.BUCKET", "carts", "n"], "expected property=value, such as n=3; got 'n'"),
        (["KV.BUCKET", "carts", "n=2", "n=3"], "property 'n' is given twice"),
        (["KV.BUCKET", "carts", "colour=red"], "unknown bucket property 'colour'"),
        (["KV.BUCKET", "carts", "r=4"], "r=4 is above n=3"),
        (["KV.RING", "new"], "the version must be an integer"),
    ],
)
def test_invalid_input_is_named_in_the_error_and_changes_nothing(arguments: list[str], message: str) -> None:
    session = Session()
    error = session.error(*arguments)
    assert error.startswith("ERR ")
    assert message in error
    assert session.store.requests == []
    assert session.call("PING") == b"PONG"


def test_a_value_above_the_limit_is_refused_and_the_connection_stays() -> None:
    session = Session(value_bytes_max=1000)
    for arguments in (["KV.PUT", "k"], ["SET", "k"], ["MSET", "j", "small", "k"], ["SETEX", "k", "10"]):
        assert "a value has at most 1000 bytes; this one has 1001" in session.error(*arguments, "v" * 1001)
    assert session.store.requests == []
    assert session.call("SET", "k", "v" * 1000) == b"OK"


def test_keys_are_listed_page_by_page() -> None:
    session = Session()
    for i in range(7):
        session.call("KV.PUT", f"carts:user{i}", "v")
    session.call("KV.PUT", "carts:other", "v")
    found: list[bytes] = []
    cursor = b""
    while True:
        cursor, keys = session.call("KV.KEYS", "carts", "PREFIX", "user", "LIMIT", 3, "CURSOR", cursor)
        assert len(keys) <= 3
        found += keys
        if not cursor:
            break
    assert found == [f"user{i}".encode() for i in range(7)]
    assert session.store.requests[-1] == KeysRequest(b"carts", b"user", 3, b"user5\0".hex())


def test_admin_documents_are_returned_as_json() -> None:
    session = Session()
    assert json.loads(session.call("KV.WHERE", "carts:alice")).items() >= {"bucket": "carts", "key": "alice"}.items()
    assert len(json.loads(session.call("KV.STATUS"))["members"]) == 3
    assert json.loads(session.call("KV.STALENESS"))["bucket"] is None
    assert json.loads(session.call("KV.STALENESS", "carts"))["bucket"] == "carts"
    assert isinstance(session.call("KV.STALENESS", "a:b"), Exception)
    ring = json.loads(session.call("KV.RING"))
    assert (ring["version"], len(ring["members"]), len(ring["owners"])) == (1, 3, 64)


def test_kv_cluster_returns_the_clusters_id() -> None:
    session = Session()
    assert session.call("KV.CLUSTER").decode() == json.loads(session.call("KV.RING"))["cluster_id"]
    assert session.call("COMMAND", "INFO", "kv.cluster")[0][1] == -1
    locked = Session(password="secret")
    assert str(locked.call("KV.CLUSTER")).startswith("NOAUTH")


def test_kv_ring_returns_the_ring_only_if_it_is_newer_than_the_given_version() -> None:
    session = Session()
    assert session.call("KV.RING", 0) is not None
    assert session.raw("KV.RING", 1) == b"$-1\r\n"
    session.call("HELLO", 3)
    assert session.raw("KV.RING", 1) == b"_\r\n"


def test_bucket_properties_are_shown_and_set() -> None:
    session = Session()
    assert json.loads(session.call("KV.BUCKETS")) == {}
    assert json.loads(session.call("KV.BUCKET", "carts"))["conflicts"] == "siblings"
    changed = json.loads(session.call("KV.BUCKET", "carts", "conflicts=lww", "ttl=60"))
    assert (changed["conflicts"], changed["ttl"]) == ("lww", 60)
    assert json.loads(session.call("KV.BUCKET", "carts")) == changed
    assert json.loads(session.call("KV.BUCKETS")) == {"carts": changed}
    session.store.data.becoming = BucketTable(2)
    becomes = json.loads(session.call("KV.BUCKET", "carts"))["becomes"]
    assert becomes == {"n": 2, "r": 2, "w": 2, "conflicts": "siblings"}


def test_bucket_defaults_can_be_read_and_set() -> None:
    session = Session()
    assert json.loads(session.call("KV.DEFAULTS"))["n"] == 3
    assert json.loads(session.call("KV.DEFAULTS", "n=2"))["n"] == 2
    assert json.loads(session.call("KV.BUCKET", "carts"))["n"] == 2
    assert "unknown bucket property" in str(session.call("KV.DEFAULTS", "colour=red"))


def test_keys_and_values_at_each_size_limit_are_accepted() -> None:
    session = Session()
    name = "b" * limits.BUCKET_NAME_BYTES_MAX + ":" + "k" * limits.KEY_BYTES_MAX
    session.call("KV.PUT", name, "v")
    assert session.call("GET", name) == b"v"


def test_repair_can_be_started_and_queried() -> None:
    session = Session()
    assert json.loads(session.call("KV.REPAIR", "STATUS"))["state"] == "idle"
    assert json.loads(session.call("KV.REPAIR", "START", "carts"))["state"] == "done"
    assert json.loads(session.call("KV.REPAIR", "start"))["state"] == "done"
    assert session.store.repaired == [b"carts", b""]
    for bad in (["KV.REPAIR", "STOP"], ["KV.REPAIR", "STATUS", "carts"], ["KV.REPAIR", "START", "a:b"]):
        assert str(session.call(*bad)).startswith("ERR ")


def test_a_conflicts_none_bucket_refuses_a_collection_with_a_condition_and_an_operation_id() -> None:
    session = Session()
    session.call("KV.BUCKET", "b", "conflicts=none")
    error = session.error("KV.PUT", "b:k", "[]", "TYPE", "application/vnd.quorate.set+json", "IF", "ABSENT", "OP", "a")
    assert "both a condition and an operation id" in error
