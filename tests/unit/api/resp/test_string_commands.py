"""The Redis commands on plain string keys."""

from typing import Any

import pytest

from quorate.base import limits
from quorate.base.failure import Code, Failure
from quorate.dynamo.requests import GetRequest
from quorate.interface.store import ExpiryRequest
from quorate.values.pages.selections import BEING_FILTERED_ERROR
from tests.support.protocols.resp_session import Session, command

UNAVAILABLE_FAILURE = Failure("unavailable", "1 of 2 replicas answered", ["n2"])


def values_of(session: Session, name: str) -> list[bytes]:
    return [sibling[0] for sibling in session.call("KV.GET", name)[1]]


def test_get_returns_what_set_stored() -> None:
    session = Session()
    assert session.call("GET", "k") is None
    assert session.call("set", "k", b"\r\n\0") == b"OK"
    assert session.call("gEt", "k") == b"\r\n\0"
    assert session.call("GET", "other:k") is None
    assert session.call("STRLEN", "k") == 3
    assert session.call("STRLEN", "absent") == 0
    assert session.call("TYPE", "k") == b"string"
    assert session.call("TYPE", "absent") == b"none"


def test_null_is_encoded_for_the_protocol_version() -> None:
    session = Session()
    assert session.raw("GET", "k") == b"$-1\r\n"
    assert session.raw("MGET", "k") == b"*1\r\n$-1\r\n"
    session.call("HELLO", 3)
    assert session.raw("GET", "k") == b"_\r\n"
    assert session.raw("MGET", "k") == b"*1\r\n_\r\n"


def test_set_overwrites_the_values_that_its_coordinator_has_seen() -> None:
    session = Session()
    session.call("KV.PUT", "k", "one")
    session.call("KV.PUT", "k", "two")
    session.call("SET", "k", "three")
    assert values_of(session, "k") == [b"three"]


def test_get_of_siblings_is_refused_and_counts_the_conflict() -> None:
    session = Session()
    session.call("KV.PUT", "k", "one")
    assert session.call("GET", "k") == b"one"
    assert session.store.counted == []
    session.call("KV.PUT", "k", "two", "CTX", "")
    assert str(session.call("GET", "k")).startswith("SIBLINGS")
    assert str(session.call("MGET", "k", "absent")).startswith("SIBLINGS")
    assert session.store.counted == ["resp_get_conflict"] * 2


@pytest.mark.parametrize(
    ("options", "milliseconds"),
    [
        (["EX", 10], 10_000),
        (["px", 1500], 1500),
        (["EXAT", 1_700_000_100], 100_000),
        (["PXAT", 1_700_000_000_777], 777),
    ],
)
def test_set_accepts_a_ttl(options: list[Any], milliseconds: int) -> None:
    session = Session()
    session.call("SET", "k", "v", *options)
    assert session.call("PTTL", "k") == milliseconds
    assert session.call("TTL", "k") == (milliseconds + 500) // 1000
    assert session.call("PEXPIRETIME", "k") == 1_700_000_000_000 + milliseconds
    assert session.call("EXPIRETIME", "k") == (1_700_000_000_500 + milliseconds) // 1000
    session.clock.wall += milliseconds
    assert session.call("GET", "k") is None
    assert session.call("TTL", "k") == -2


@pytest.mark.parametrize("option", ["EX", "px", "Ex", "EXAT", "GET"])
def test_set_parses_a_ttl_the_same_way_with_and_without_other_options(option: str) -> None:
    """A SET with only one option takes a fast path, which has its own parser."""
    for amount in ["1", "999999999", "9999999999", "0", "007", "-1", "+1", "1_0", "1.5", " 1", ""]:
        alone, with_get = Session(), Session()
        replies = alone.raw("SET", "k", "v", option, amount), with_get.raw("SET", "k", "v", option, amount, "GET")
        assert replies == (b"+OK\r\n", b"$-1\r\n") or replies[0] == replies[1]
        assert alone.call("PTTL", "k") == with_get.call("PTTL", "k")


@pytest.mark.parametrize("before", [["DEL", "k"], ["SET", "k", 2**63 - 2], ["SET", "k", "x"], ["HSET", "k", "f", "v"]])
def test_increments_and_hset_give_the_same_reply_on_the_fast_path_and_the_general_path(before: list[Any]) -> None:
    amounts = ["1", "999999999", "9999999999", "0", "007", "-1", "1.5", ""]
    fields = ["f", "", *["f" * (limits.SHORT_NAME_BYTES_MAX + more) for more in (-1, 0, 1)]]
    for arguments in (
        ["INCR", "k"],
        ["DECR", "k"],
        ["INCR", "k" * 5000],
        ["HSET", "k", "f", "v", "g"],
        *[[name, "k", amount] for name in ("INCRBY", "DECRBY") for amount in amounts],
        *[["HSET", "k", field, "w"] for field in fields],
    ):
        direct, general = Session(), Session()
        for session in (direct, general):
            session.call(*before)
        table, name = general.server.commands.all, arguments[0].encode()
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(table[name], "fast_path", None)
            reply = general.raw(*arguments)
        assert direct.raw(*arguments) == reply, arguments
        assert direct.store.requests == general.store.requests


@pytest.mark.parametrize("arguments", [["INCR", "k"], ["HSET", "k", "f", "v"], ["SET", "k", "v"]])
def test_a_write_is_retried_while_its_collection_is_busy_but_not_after_an_unknown_outcome(
    arguments: list[str],
) -> None:
    session = Session()
    session.store.fail_next = [Failure("unknown", "may be done")]
    assert session.error(*arguments) == "UNKNOWN may be done"
    session.store.fail_next = [Failure("overloaded", BEING_FILTERED_ERROR, code=Code.PREPARING)] * 3
    assert session.call(*arguments) == (b"OK" if arguments[0] == "SET" else 1)
    assert len(session.store.requests) == 5


def test_set_without_a_ttl_uses_the_buckets_ttl() -> None:
    session = Session()
    session.call("SET", "k", "v")
    session.call("SET", "k", "v", "EX", 5)
    session.call("SETEX", "k", 6, "v")
    session.call("PSETEX", "k", 7, "v")
    session.call("KV.PUT", "k", "v", "TTL", 0)
    assert [request.ttl_ms for request in session.store.requests] == [-1, 5000, 6000, 7, 0]


def test_set_with_the_get_option_returns_the_old_value() -> None:
    session = Session()
    assert session.call("SET", "k", "one", "GET") is None
    assert session.call("SET", "k", "two", "GET", "EX", 10) == b"one"
    assert session.call("PTTL", "k") == 10_000
    assert session.call("GETSET", "k", "three") == b"two"
    assert session.call("GET", "k") == b"three"
    assert session.call("PTTL", "k") == -1


def test_set_with_keepttl_keeps_the_existing_ttl() -> None:
    session = Session()
    session.call("SET", "k", "v", "PX", 5000)
    session.clock.wall += 1000
    assert session.call("SET", "k", "w", "KEEPTTL") == b"OK"
    assert session.call("PTTL", "k") == 4000
    assert session.call("GET", "k") == b"w"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["MSETNX", "k", "v", "l", "w"], "quorate bucket set default conflicts=none"),
        (["SET", "k", "v", "EX", "0"], "invalid expire time"),
        (["SET", "k", "v", "EX", "1", "PX", "1"], "options EX and PX cannot be combined"),
        (["SET", "k", "v", "FOO"], "unknown option 'FOO'"),
        (["SETEX", "k", "-1", "v"], "invalid expire time"),
        (["MSET", "a", "1", "b"], "wrong number of arguments"),
        (["EXPIRE", "k", "soon"], "must be an integer"),
        (["DEL", "a", "k" * 4097], "a key has at most 4096 bytes"),
        (["SELECT", "16"], "DB index is out of range"),
        (["SCAN", "7"], "invalid cursor"),
        (["KEYS", "x" * 5000], "a pattern has at most"),
        (["SCAN", "0", "COUNT", "0"], "COUNT must be from 1"),
    ],
)
def test_unsupported_options_are_refused(arguments: list[str], message: str) -> None:
    session = Session()
    error = session.error(*arguments)
    assert error.startswith("ERR ")
    assert message in error
    assert session.store.requests == []


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("MIGRATE", "quorate export"),
        ("MSETEX", "use SET for each"),
        ("SHUTDOWN", "quorate"),
    ],
)
def test_unsupported_redis_commands_are_refused_with_the_reason(name: str, reason: str) -> None:
    error = Session().error(name, "x", "y")
    assert error.startswith(f"ERR '{name}' is not supported: ")
    assert reason in error


def test_an_unknown_command_is_quoted_safely() -> None:
    error = Session().raw(b"NO\r\n+OK\r\n" + b"x" * 5000)
    assert error.startswith(b"-ERR unknown command 'NO  +OK  xxx")
    assert error.count(b"\r\n") == 1
    assert len(error) < 200


def test_multi_key_commands_accept_several_keys() -> None:
    session = Session()
    assert session.call("MSET", "a", 1, "carts:b", 2, "{c}d", 3, "a", 4) == b"OK"
    assert session.call("MGET", "a", "carts:b", "absent", "{c}d") == [b"4", b"2", None, b"3"]
    assert session.call("EXISTS", "a", "a", "absent", "carts:b") == 3
    assert session.call("DEL", "a", "a", "absent") == 1
    assert session.call("UNLINK", "carts:b", "{c}d") == 2
    assert session.call("MGET", "a", "carts:b", "{c}d") == [None] * 3


def test_a_command_on_many_keys_has_a_bounded_number_of_requests_in_flight() -> None:
    session = Session()
    count = 5 * limits.FAN_OUT_REQUESTS_MAX
    session.call("MSET", *[part for i in range(count) for part in (f"k{i}", i)])
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("MGET", *[f"k{i}" for i in range(count)]))
    most = 0
    while session.store.held:
        most = max(most, len(session.store.held))
        session.store.release(len(session.store.held) // 2)
        session.scheduler.run()
    assert session.replies() == [[str(i).encode() for i in range(count)]]
    assert most == limits.FAN_OUT_REQUESTS_MAX


@pytest.mark.sources
def test_an_mget_that_exceeds_the_reply_size_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.data.types.strings.COMMAND_BYTES_MAX", 5000)
    session = Session()
    session.call("SET", "k", "v" * 1000)
    assert len(session.call("MGET", *["k"] * 4)) == 4
    assert "ask for fewer keys" in session.error("MGET", *["k"] * 6)


def test_a_multi_key_write_that_partly_fails_has_an_unknown_outcome() -> None:
    """Some keys were written and others were not, so neither success nor failure would be accurate."""
    session = Session()
    session.store.fail_next = [UNAVAILABLE_FAILURE]
    assert session.error("MSET", "a", 1).startswith("UNAVAILABLE")
    session.store._answer = _fail_put(2, [])  # type: ignore[method-assign]
    error = session.error("MSET", "a", 1, "b", 2)
    assert error == "UNKNOWN only 1 of 2 keys are known to be done: no quorum (no answer from n2)"


def _fail_put(number: int, puts: list[Any]) -> Any:
    """Return an `_answer` that lists the puts, and fails one. An MSET reads its keys first."""

    def answer(request: Any, reply: Any, work: Any) -> None:
        is_put = not isinstance(request, GetRequest)
        if is_put:
            puts.append(request)
        reply(Failure("unavailable", "no quorum", ["n2"]) if is_put and len(puts) == number else work())

    return answer


def test_a_multi_key_command_requests_no_more_keys_after_a_failure() -> None:
    session = Session()
    puts: list[Any] = []
    session.store._answer = _fail_put(1, puts)  # type: ignore[method-assign]
    session.error("MSET", *[part for i in range(10) for part in (f"k{i}", i)])
    assert len(puts) == 1


def test_a_key_named_twice_is_deleted_once() -> None:
    session = Session()
    session.call("SET", "k", "v")
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("DEL", "k", "k"))
    while session.store.held:
        session.store.release()
    session.scheduler.run()
    assert session.replies() == [1]


def test_a_multi_key_read_fails_if_reading_any_key_fails() -> None:
    session = Session()
    session.store.fail_next = [UNAVAILABLE_FAILURE]
    assert session.error("MGET", "a", "b").startswith("UNAVAILABLE")
    session.store.fail_next = [UNAVAILABLE_FAILURE]
    assert session.error("EXISTS", "a", "b").startswith("UNAVAILABLE")


def test_deleting_an_absent_key_writes_nothing() -> None:
    session = Session()
    assert session.call("DEL", "k") == 0
    assert session.call("GETDEL", "k") is None
    assert session.store.data.records == {}


def test_getdel_returns_the_value_that_it_deletes() -> None:
    session = Session()
    session.call("SET", "k", "v")
    assert session.call("GETDEL", "k") == b"v"
    assert session.call("GET", "k") is None


def test_ttls_can_be_set_and_removed() -> None:
    session = Session()
    assert session.call("EXPIRE", "k", 10) == 0
    assert session.call("PERSIST", "k") == 0
    session.call("KV.PUT", "k", "v", "TYPE", "text/plain")
    assert session.call("TTL", "k") == -1
    for name, lifetime in [("EXPIRE", 10), ("PEXPIRE", 10_000), ("EXPIREAT", 1_700_000_010)]:
        assert session.call(name, "k", lifetime) == 1
        assert session.call("PTTL", "k") == 10_000
    assert session.call("PEXPIREAT", "k", 1_700_000_000_005) == 1
    assert session.call("PTTL", "k") == 5
    assert session.call("KV.GET", "k")[1][0][:2] == [b"v", b"text/plain"]
    assert session.call("PERSIST", "k") == 1
    assert session.call("PERSIST", "k") == 0
    assert session.call("TTL", "k") == -1


def test_a_ttl_change_does_not_rewrite_the_value() -> None:
    session = Session()
    session.call("KV.PUT", "k", "one", "TTL", 0)
    session.call("KV.PUT", "k", "two", "CTX", "", "TTL", 0)
    before = session.call("KV.GET", "k")
    requests = len(session.store.requests)
    for arguments in (["EXPIRE", "k", 10], ["GETEX", "k", "EX", 10], ["PERSIST", "k"]):
        session.call(*arguments)
    assert [type(request) for request in session.store.requests[requests:]] == [ExpiryRequest] * 3
    assert session.call("KV.GET", "k") == before


def test_getex_returns_the_value_and_changes_its_ttl() -> None:
    session = Session()
    assert session.call("GETEX", "k", "EX", 10) is None
    session.call("SET", "k", "v")
    for options, milliseconds in [
        (["EX", 10], 10_000),
        ([], 10_000),
        (["PX", 1500], 1500),
        (["PERSIST"], -1),
        (["EXAT", 1_700_000_100], 100_000),
        (["PXAT", 1_700_000_000_777], 777),
    ]:
        assert session.call("GETEX", "k", *options) == b"v"
        assert session.call("PTTL", "k") == milliseconds, options
    assert "cannot be combined" in session.error("GETEX", "k", "EX", 1, "PERSIST")
    assert "unknown option" in session.error("GETEX", "k", "KEEPTTL")
    assert session.call("GETEX", "k", "EXAT", 1) == b"v"
    assert session.call("GET", "k") is None, "as in Redis, a time that has passed ends the value"


@pytest.mark.parametrize("arguments", [["EXPIRE", "k", 10], ["PERSIST", "k"], ["GETEX", "k", "EX", 10]])
def test_a_failed_ttl_change_is_reported(arguments: list[Any]) -> None:
    session = Session()
    session.call("SET", "k", "v", "EX", 100)
    session.store.fail_next = [UNAVAILABLE_FAILURE, Failure("unknown", "may be done")]
    assert session.error(*arguments).startswith("UNAVAILABLE")
    assert session.error(*arguments) == "UNKNOWN may be done"


def test_an_expiry_time_in_the_past_deletes_the_key() -> None:
    session = Session()
    for name, lifetime in [("EXPIRE", -1), ("PEXPIRE", 0), ("EXPIREAT", 1), ("PEXPIREAT", 1_699_999_999_999)]:
        session.call("SET", "k", "v")
        assert session.call(name, "k", lifetime) == 1
        assert session.call("GET", "k") is None
        assert session.call(name, "k", lifetime) == 0


def test_failures_of_getdel_and_getset_are_reported() -> None:
    for arguments in (["GETDEL", "k"], ["EXPIRE", "k", 0], ["SET", "k", "w", "GET"], ["DEL", "k"]):
        session = Session()
        session.call("SET", "k", "v", "EX", 100)
        session.store.fail_next = [UNAVAILABLE_FAILURE]
        assert session.error(*arguments).startswith("UNAVAILABLE"), arguments
        session.store.fail_next = [Failure("unknown", "may be done")]
        assert session.error(*arguments) == "UNKNOWN may be done", arguments


def test_scan_lists_one_bucket_or_all_buckets() -> None:
    session = Session()
    for i in range(25):
        session.call("SET", f"carts:user{i:02}", "v")
        session.call("SET", f"plain{i:02}", "v")
    session.call("SET", "default:with:colon", "v")

    def scan(*options: Any) -> list[bytes]:
        found: list[bytes] = []
        cursor = b"0"
        while True:
            cursor, keys = session.call("SCAN", cursor, *options)
            assert cursor.isdigit()
            found += keys
            if cursor == b"0":
                return found

    assert scan("MATCH", "carts:*") == [f"carts:user{i:02}".encode() for i in range(25)]
    assert scan("MATCH", "carts:user1?", "COUNT", 3) == [f"carts:user{i}".encode() for i in range(10, 20)]
    assert scan("MATCH", "carts:*[13]") == [f"carts:user{i:02}".encode() for i in range(25) if i % 10 in (1, 3)]
    assert scan("MATCH", "plain*") == [f"plain{i:02}".encode() for i in range(25)]
    assert scan("MATCH", "default:*") == [b"default:with:colon"]
    assert len(scan()) == len(set(scan())) == 51
    assert scan("TYPE", "list") == []
    assert len(scan("TYPE", "string", "COUNT", 1_000_000)) == 51


def test_stored_scan_cursors_are_bounded_and_the_oldest_is_dropped() -> None:
    session = Session()
    session.call("MSET", "a", 1, "b", 2)
    first, _ = session.call("SCAN", 0, "COUNT", 1)
    others = [session.call("SCAN", 0, "COUNT", 1)[0] for _ in range(limits.SCAN_CURSORS_MAX - 1)]
    assert session.call("SCAN", first)[1] == [b"b"]
    session.call("SCAN", 0, "COUNT", 1)
    assert "Start again" in session.error("SCAN", others[0])
    assert session.call("SCAN", others[1])[1] == [b"b"]
    assert session.call("SCAN", first)[1] == [b"b"]


@pytest.mark.slow
def test_a_long_scan_does_not_evict_another_clients_cursor() -> None:
    session = Session()
    for index in range(limits.SCAN_CURSORS_MAX + 10):
        session.call("SET", f"k{index}", "v")
    slow = int(session.call("SCAN", 0, "COUNT", 1)[0])
    cursor, pages = -1, 0
    while cursor:
        cursor = int(session.call("SCAN", max(cursor, 0), "COUNT", 1)[0])
        pages += 1
    assert pages > limits.SCAN_CURSORS_MAX
    again = session.call("SCAN", slow, "COUNT", 1)
    assert session.call("SCAN", slow, "COUNT", 1)[1] == again[1], "a client may ask for a page again"
