"""KEYS, DBSIZE, RANDOMKEY, FLUSHDB and FLUSHALL: many pages, several buckets, and users who may not see all of them."""

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.interface.store import KeysRequest
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.user_examples import PASSWORD, user

KEY_NAMES = [b"a", b"carts:x", b"carts:y", b"payroll:z"]


def session_with_names() -> Session:
    session = Session()
    for name in KEY_NAMES:
        session.call("SET", name, "v")
    return session


def session_of_shop() -> Session:
    """Return a session of a user who may write `carts`, read the default bucket, and access no other bucket."""
    session = Session(password="sesame")
    session.server.logins.renew({"shop": user(read=("default",), write=("carts",))})
    admin = Session(server=session.server)
    admin.call("AUTH", "sesame")
    for name in KEY_NAMES:
        admin.call("SET", name, "v")
    session.call("AUTH", "shop", PASSWORD)
    return session


def test_commands_on_all_keys_cover_every_bucket_of_the_database() -> None:
    session = session_with_names()
    assert session.call("KEYS", "*") == KEY_NAMES
    assert session.call("KEYS", "?a*") == [b"carts:x", b"carts:y", b"payroll:z"]
    assert session.call("SCAN", 0, "MATCH", "c*", "COUNT", 100) == [b"0", [b"carts:x", b"carts:y"]]
    assert session.call("DBSIZE") == 4
    assert session.call("RANDOMKEY") in KEY_NAMES
    assert session.call("FLUSHDB") == b"OK"
    assert session.call("DBSIZE") == 0
    assert session.call("RANDOMKEY") is None


def test_a_key_pattern_with_a_bucket_prefix_reads_no_other_bucket() -> None:
    session = session_with_names()
    session.store.requests.clear()
    session.call("KEYS", "carts:x*")
    assert session.store.requests == [KeysRequest(b"carts", b"x", LIST_PAGE_KEYS_MAX)]


def test_a_user_lists_and_deletes_only_keys_in_permitted_buckets() -> None:
    session = session_of_shop()
    names = session.call("KEYS", "*")
    assert names == session.call("SCAN", 0, "COUNT", 100)[1] and sorted(names) == [b"a", b"carts:x", b"carts:y"]
    assert session.call("KEYS", "pay*") == []
    assert session.error("KEYS", "payroll:*").startswith("NOPERM")
    assert session.call("DBSIZE") == 3
    assert session.call("FLUSHALL") == b"OK"
    assert session.call("KEYS", "*") == [b"a"]
    assert set(session.store.data.records) >= {(b"payroll", b"z")}
    session.call("AUTH", "sesame")
    assert session.call("KEYS", "*") == [b"a", b"payroll:z"]


@pytest.mark.extended
def test_commands_on_all_keys_read_a_large_bucket_page_by_page() -> None:
    session = Session()
    count = 2 * LIST_PAGE_KEYS_MAX + 1
    session.call("MSET", *[part for index in range(count) for part in (f"k{index}", "v")])
    session.store.requests.clear()
    assert session.call("DBSIZE") == len(session.call("KEYS", "*")) == count
    assert len(session.store.requests) == 6
    session.call("FLUSHALL")
    assert session.call("DBSIZE") == 0


@pytest.mark.sources
def test_a_keys_reply_that_is_too_large_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.data.listing.COMMAND_BYTES_MAX", 20)
    session = session_with_names()
    assert session.call("KEYS", "carts:x") == [b"carts:x"]
    assert "use SCAN" in session.error("KEYS", "*")


def test_a_flush_stops_when_its_client_times_out(caplog: pytest.LogCaptureFixture) -> None:
    """Otherwise the flush would delete what clients write after they have stopped waiting for it."""
    session = Session()
    session.call("MSET", *[part for index in range(LIST_PAGE_KEYS_MAX + 1) for part in (f"k{index}", "v")])
    session.store.mode = "held"
    session.receive(command("FLUSHALL"))
    session.store.release()  # The first page is listed, and its deletes begin.
    session.scheduler.run()
    session.time_out()
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    session.store.mode = "at once"
    assert Session(server=session.server).call("DBSIZE") == 1
    assert f"{LIST_PAGE_KEYS_MAX} keys deleted, then: the client closed the connection" in caplog.text


def test_a_failed_flush_reports_how_many_keys_it_deleted(caplog: pytest.LogCaptureFixture) -> None:
    session = session_with_names()
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("FLUSHALL"))
    session.store.fail_next = [Failure("unavailable", "no quorum", ["n2"])]
    while session.store.held:
        session.store.release()
    session.scheduler.run()
    [error] = session.replies()
    assert str(error).startswith("UNKNOWN only 3 of 4 keys are known to be done")
    assert "only 3 of 4 keys are known to be done" in caplog.text


def test_later_commands_of_the_connection_wait_for_a_flush() -> None:
    session = session_with_names()
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("FLUSHALL") + command("SET", "new", "v") + command("KEYS", "*"))
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [b"OK", b"OK", [b"new"]]
