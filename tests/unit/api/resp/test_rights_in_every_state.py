"""A user without the right to a command is refused, for every command and in every state of a connection."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import pytest

from quorate.api.audit import EVENT_KINDS_MAX
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.scripting.scripts import SCRIPT_CHANNEL
from quorate.data.rights import Need
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import ExpiryRequest, KeysRequest
from quorate.values.requests import PutRequest
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, user
from tests.support.scenarios.isolated_sessions import CONFLICTS_NONE, Client, Clients, as_text
from tests.unit.api.resp.user_sessions import OPERATOR_COMMANDS, key_commands

Words = tuple[Any, ...]
COMMANDS_ON_BUCKETS: list[Words] = [
    *[(name, "payroll:news") for name in ("SUBSCRIBE", "SSUBSCRIBE")],
    *[("PSUBSCRIBE", pattern) for pattern in ("payroll:*", "pay*", "\\payroll:*")],
    *[(name, "payroll:news", "text") for name in ("PUBLISH", "SPUBLISH")],
    ("FUNCTION", "FLUSH"),
    ("FUNCTION", "DUMP"),
    ("KV.BUCKET", "payroll"),
    ("KV.CHANGES", "payroll"),
    ("KV.INDEX", "LIST", "payroll"),
    ("KV.KEYS", "payroll"),
    ("KV.SNAPSHOT", "payroll", "OPEN"),
    ("KV.QUERY", "payroll", "salary"),
    ("KV.TRANSACT", "DEL", "carts:k", "IF", "payroll:k", ""),
    ("KEYS", "payroll:*"),
    ("SCAN", 0, "MATCH", "payroll:*"),
]
FORBIDDEN_COMMANDS: list[Words] = [*key_commands("payroll"), *COMMANDS_ON_BUCKETS, *sorted(OPERATOR_COMMANDS)]
USERS = {"shop": SHOP_USER, "anna": user(admin=True)}
AS_SHOP, AS_ANNA = ("AUTH", "shop", PASSWORD), ("AUTH", "anna", PASSWORD)
CALL_SCRIPT = "return redis.call(unpack(ARGV))"
PCALL_SCRIPT = "return redis.pcall(unpack(ARGV))"


def send_commands(session: Session, *commands: Words) -> list[Any]:
    session.receive(b"".join([command(*words) for words in commands]))
    return [as_text(reply) for reply in session.replies()]


def make_sender_after(*before: Words) -> Callable[[Session, Words], Any]:
    return lambda session, words: send_commands(session, *before, words)[-1]


def revoke_before_exec(session: Session, words: Words) -> Any:
    """Queue the command in MULTI, revoke the user's rights, and return its reply from EXEC. None if it was not
    queued."""
    properties = session.store.bucket_properties
    session.store.bucket_properties = lambda bucket, after=False: CONFLICTS_NONE  # type: ignore[method-assign]
    queued = send_commands(session, AS_ANNA, ("MULTI",), words)[-1]  # An always-writable bucket would refuse some here.
    session.store.bucket_properties = properties  # type: ignore[method-assign]
    if queued != b"QUEUED":
        return None
    session.server.logins.renew({"anna": SHOP_USER})
    return send_commands(session, ("PING",), ("EXEC",))[-1][0]


def behind_a_blocked_pop(session: Session, words: Words) -> Any:
    send_commands(session, AS_ANNA, ("BLPOP", "carts:empty", 1), words)
    session.server.logins.renew({"anna": SHOP_USER})
    session.pass_time(1_000)
    return as_text(session.replies()[1])


def behind_a_write(session: Session, words: Words) -> Any:
    session.store.mode = "held"
    send_commands(session, AS_SHOP, ("SET", "carts:ok", 1), words)
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    return as_text(session.replies()[-1])


SENDER_BY_STATE: dict[str, Callable[[Session, Words], Any]] = {
    "plain": make_sender_after(AS_SHOP),
    "subscribed with RESP2": make_sender_after(AS_SHOP, ("SUBSCRIBE", "carts:news")),
    "subscribed with RESP3": make_sender_after(("HELLO", 3, *AS_SHOP), ("SUBSCRIBE", "carts:news")),
    "after a refused SELECT": make_sender_after(AS_SHOP, ("SELECT", 16)),
    "unordered": make_sender_after(AS_SHOP, ("KV.CLUSTER", "UNORDERED")),
    "after AUTH as another user": make_sender_after(AS_ANNA, AS_SHOP),
    "after HELLO as another user": make_sender_after(AS_ANNA, ("HELLO", 2, *AS_SHOP)),
    "after RESET": make_sender_after(AS_ANNA, ("SUBSCRIBE", "news"), ("RESET",), AS_SHOP),
    "queued": make_sender_after(AS_SHOP, ("MULTI",)),
    "at EXEC": revoke_before_exec,
    "behind a blocked pop": behind_a_blocked_pop,
    "behind a write": behind_a_write,
    "redis.call": lambda session, words: send_commands(session, AS_SHOP, ("EVAL", CALL_SCRIPT, 0, *words))[-1],
    "redis.pcall": lambda session, words: send_commands(session, AS_SHOP, ("EVAL_RO", PCALL_SCRIPT, 0, *words))[-1],
    "a script in a transaction": lambda session, words: send_commands(
        session, AS_SHOP, ("MULTI",), ("GET", "carts:ok"), ("EVAL", CALL_SCRIPT, 1, "carts:ok", *words), ("EXEC",)
    )[-1][1],
}


def test_the_list_of_forbidden_commands_includes_every_command_that_needs_a_right() -> None:
    guarded = {entry.name for entry in ALL_COMMANDS.values() if entry.traits.get("need") is not Need.NOTHING}
    assert guarded == {words[0].lower() for words in FORBIDDEN_COMMANDS}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("state", SENDER_BY_STATE)
def test_every_command_is_refused_and_audited_if_the_user_lacks_the_right(
    state: str, caplog: pytest.LogCaptureFixture
) -> None:
    for words in FORBIDDEN_COMMANDS:
        session = Session(password="sesame")
        session.store.bucket_properties = lambda bucket, after=False: (  # type: ignore[method-assign]
            CONFLICTS_NONE if bucket == b"carts" else BucketProperties()
        )
        session.server.logins.renew(USERS)
        caplog.clear()
        reply = SENDER_BY_STATE[state](session, words)
        if reply is None:
            assert "no_multi" in ALL_COMMANDS[words[0].upper().encode()].flags, words
            continue
        assert str(reply).startswith("NOPERM"), words
        [denied] = [record.getMessage() for record in caplog.records if record.getMessage().startswith("denied")]
        assert "address=127.0.0.1 " in denied and words[0].lower() in denied, words
        on_keys = (GetRequest, PutRequest, KeysRequest, ExpiryRequest)
        assert all(isinstance(one, on_keys) and one.bucket == b"carts" for one in session.store.requests), words
        assert [one for one in session.store.published if one[0] != SCRIPT_CHANNEL] == [], words


def logged_in_client(clients: Clients, name: str = "shop") -> Client:
    client = clients.client()
    assert client.call("AUTH", name, PASSWORD) == b"OK"
    return client


SETUP_BY_COPY_COMMAND = {
    "COPY FROM TO": "SET FROM a",
    "SORT FROM STORE TO": "SADD FROM 1",
    "GEORADIUS FROM 0 0 1 km STORE TO": "GEOADD FROM 0 0 a",
    "GEORADIUSBYMEMBER FROM a 1 km STOREDIST TO": "GEOADD FROM 0 0 a",
    "GEOSEARCHSTORE TO FROM frommember a BYRADIUS 1 km": "GEOADD FROM 0 0 a",
    "BITOP OR TO FROM": "SET FROM a",
    "PFMERGE TO FROM": "PFADD FROM a",
    "ZRANGESTORE TO FROM 0 -1": "ZADD FROM 1 a",
    **dict.fromkeys([f"S{name}STORE TO FROM" for name in ("INTER", "UNION", "DIFF")], "SADD FROM a"),
    **dict.fromkeys([f"Z{name}STORE TO 1 FROM" for name in ("INTER", "UNION", "DIFF")], "ZADD FROM 1 a"),
}
SETUP_BY_MOVE_COMMAND = {
    **dict.fromkeys(("RENAME FROM TO", "RENAMENX FROM TO"), "SET FROM a"),
    **dict.fromkeys(("LMOVE FROM TO LEFT LEFT", "RPOPLPUSH FROM TO"), "RPUSH FROM a"),
    "SMOVE FROM TO a": "SADD FROM a",
}
"""Maps a command to the command that fills its source key."""


@pytest.mark.parametrize("text", [*SETUP_BY_COPY_COMMAND, *SETUP_BY_MOVE_COMMAND])
def test_a_source_key_needs_the_read_right_and_a_target_key_the_write_right(text: str) -> None:
    assert {one.split()[0].lower() for one in SETUP_BY_COPY_COMMAND} == {
        entry.name for entry in ALL_COMMANDS.values() if "sources" in entry.traits
    }
    clients = Clients()
    clients.servers[1].logins.renew(USERS)
    admin, shop = clients.client(), logged_in_client(clients)
    for source in ("carts", "catalog", "payroll"):
        admin.call(*{**SETUP_BY_COPY_COMMAND, **SETUP_BY_MOVE_COMMAND}[text].replace("FROM", f"{source}:from").split())

    def run(source: str, target: str) -> bool:
        reply = shop.call(*text.replace("FROM", f"{source}:from").replace(" TO", f" {target}:to").split())
        done = admin.call("DEL", f"{target}:to") == 1
        assert done != str(reply).startswith("NOPERM")
        return done

    assert not run("payroll", "carts") and not run("carts", "catalog")
    assert run("catalog", "carts") == (text in SETUP_BY_COPY_COMMAND)
    assert admin.call("EXISTS", "catalog:from") == 1
    assert run("carts", "carts")


@pytest.mark.parametrize("subscribe", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
@pytest.mark.parametrize("change", ["revoked", "deleted", "another user"])
def test_no_message_is_delivered_after_the_right_to_its_channel_is_revoked(subscribe: str, change: str) -> None:
    """Delivery stops even while an unanswered command keeps the connection open."""
    clients = Clients()
    logins = clients.servers[1].logins
    logins.renew({**USERS, "hr": user(write=("payroll", "carts"))})
    client, publisher = logged_in_client(clients, "hr"), clients.client()
    client.together(("HELLO", 3), (subscribe, "payroll:news"), ("KV.CLUSTER", "UNORDERED"), ("BLPOP", "carts:l", 0))
    if change == "another user":
        client.send(AS_SHOP)
    else:
        logins.renew({"hr": SHOP_USER} if change == "revoked" else {})
    publisher.send(("SPUBLISH" if subscribe == "SSUBSCRIBE" else "PUBLISH", "payroll:news", "salaries"))
    assert "salaries" not in str(client.replies(300))
    assert client.transport.closed and publisher.replies() == [0]


def test_a_channel_pattern_needs_the_rights_of_the_bucket_that_it_matches() -> None:
    """With its escapes, the pattern's prefix is too long for a bucket name, and could be mistaken for a channel of the
    default bucket."""
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(read=("default",))})
    assert logged_in_client(clients).call("PSUBSCRIBE", "\\p" * 40 + ":*").startswith("NOPERM")


def test_subscribers_cannot_see_the_scripts_of_other_users() -> None:
    clients = Clients(3)
    listener = clients.client(1)
    listener.call("SSUBSCRIBE", SCRIPT_CHANNEL)
    digest = clients.client(2).call("SCRIPT", "LOAD", "return 'secret'")
    assert clients.client(1).call("EVALSHA", digest, 0) == b"secret"
    assert listener.replies() == []


def test_a_command_is_refused_if_its_right_is_revoked_while_it_waits_for_its_key() -> None:
    session = Session(password="sesame")
    session.server.logins.renew(USERS)
    session.store.mode = "held"
    send_commands(session, AS_SHOP, ("SET", "carts:a", 1), ("GET", "carts:a"))
    session.server.logins.renew({"shop": user()})
    session.store.release()
    done, refused = send_commands(session)
    assert done == b"OK" and refused.startswith("NOPERM")


def test_flushall_stops_deleting_when_the_right_is_revoked() -> None:
    session = Session(password="sesame")
    session.server.logins.renew(USERS)
    send_commands(session, AS_SHOP, ("SET", "carts:a", 1))
    session.store.mode = "held"
    send_commands(session, ("FLUSHALL",))
    session.server.logins.renew({"shop": user(read=("carts",))})
    session.store.mode = "at once"
    session.store.release()
    assert send_commands(session, ("GET", "carts:a"))[-1] == b"1"


def test_every_audit_line_in_a_flood_of_refusals_names_the_user_and_address(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "quorate.audit")
    session = Session(password="sesame")
    session.server.logins.renew(USERS)
    send_commands(session, AS_SHOP, *[("GET", f"bucket{number}:key") for number in range(3 * EVENT_KINDS_MAX)])
    assert len(caplog.records) <= EVENT_KINDS_MAX + 1
    assert all("user=shop address=127.0.0.1" in record.getMessage() for record in caplog.records)
