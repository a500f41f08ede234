"""KV.RANGE over a store in memory: its options, its replies with and without values, its rights and its order."""

import pytest

from quorate.base.keyspace import slot_of_name
from quorate.base.limits import KEY_BYTES_MAX
from tests.support.protocols.resp_session import Session, command
from tests.unit.api.resp.user_sessions import session_of

EVENT_KEYS = [f"events:{{alice}}{day:02}" for day in range(1, 8)]


def session_with_events() -> Session:
    session = Session()
    for name in EVENT_KEYS:
        session.call("SET", name, name[-2:])
    session.call("SET", "events:{bob}03", "v")
    session.call("SET", "{alice}03", "v")
    return session


def event_keys(*numbers: int) -> list[bytes]:
    return [EVENT_KEYS[number - 1].encode() for number in numbers]


def test_a_range_read_applies_its_from_to_and_rev_options() -> None:
    session = session_with_events()
    assert session.call("KV.RANGE", "events:{alice}") == [b"", event_keys(1, 2, 3, 4, 5, 6, 7)]
    assert session.call("KV.RANGE", "events:{alice}", "FROM", "03", "TO", "05") == [b"", event_keys(3, 4)]
    assert session.call("KV.RANGE", "events:{alice}", "TO", "03", "REV") == [b"", event_keys(2, 1)]
    assert session.call("KV.RANGE", "events:{alice}0", "FROM", "6") == [b"", event_keys(6, 7)]
    assert session.call("KV.RANGE", "{alice}") == [b"", [b"{alice}03"]]


def test_a_hash_tag_can_be_part_of_the_bucket_name() -> None:
    session = Session()
    for name in ("{alice}:cart", "{alice}:", "{alice}x"):
        session.call("SET", name, "v")
    assert session.call("KV.RANGE", "{alice}:") == [b"", [b"{alice}:", b"{alice}:cart"]]
    assert session.call("KV.RANGE", "{alice}:", "FROM", "c") == [b"", [b"{alice}:cart"]]
    assert session.call("KV.RANGE", "{alice}") == [b"", [b"{alice}x"]]


def test_a_page_continues_where_the_previous_one_ended() -> None:
    session = session_with_events()
    cursor, found = session.call("KV.RANGE", "events:{alice}", "FROM", "02", "LIMIT", 4, "REV")
    assert found == event_keys(7, 6, 5, 4)
    rest = session.call("KV.RANGE", "events:{alice}", "FROM", "02", "LIMIT", 4, "REV", "CURSOR", cursor)
    assert rest == [b"", event_keys(3, 2)]


def test_range_values_have_the_same_form_as_a_get_reply() -> None:
    session = session_with_events()
    session.call("KV.PUT", EVENT_KEYS[1], "beside", "CTX", "")
    _, entries = session.call("KV.RANGE", "events:{alice}", "TO", "03", "VALUES")
    assert entries == [[name, session.call("KV.GET", name)] for name in event_keys(1, 2)]
    assert len(entries[1][1][1]) == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["events"], "a range needs a prefix that includes a"),
        (["events:alice"], "such as {alice}; got 'alice'"),
        (["events:{}alice"], "a range needs a prefix"),
        (["events:{alice"], "a range needs a prefix"),
        (["{alice}", "LIMIT", "1001"], "LIMIT must be from 1 to 1000"),
        (["{alice}", "FROM", "k" * (KEY_BYTES_MAX + 1)], f"FROM has at most {KEY_BYTES_MAX} bytes"),
        (
            ["{alice}", "AFTER", "k"],
            "unknown option 'AFTER'. Supported options: FROM, TO, REV, VALUES, LOCAL, LIMIT, CURSOR, TIMEOUT",
        ),
    ],
)
def test_invalid_range_arguments_are_named_in_the_error(arguments: list[str], message: str) -> None:
    session = Session()
    assert message in session.error("KV.RANGE", *arguments)
    assert session.store.requests == []


def test_a_range_needs_the_right_to_read_the_bucket() -> None:
    session = session_of()
    assert session.call("KV.RANGE", "catalog:{shoes}") == [b"", []]
    assert session.error("KV.RANGE", "payroll:{alice}").startswith("NOPERM user 'shop' may not read bucket 'payroll'")


def test_a_range_includes_earlier_writes_of_the_same_connection() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("SET", EVENT_KEYS[0], "v") + command("KV.RANGE", "events:{alice}"))
    assert len(session.store.held) == 1
    for _ in range(2):
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [b"OK", [b"", event_keys(1)]]


def test_command_info_lets_cluster_clients_route_a_range_by_its_prefix() -> None:
    session = Session()
    [[_, _, _, first, last, step, *_]] = session.call("COMMAND", "INFO", "KV.RANGE")
    assert (first, last, step) == (1, 1, 1)
    assert slot_of_name(b"events:{alice}") == slot_of_name(event_keys(3)[0])
