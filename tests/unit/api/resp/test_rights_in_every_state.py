"""A user without the right to a command is refused, for every command and in every state of a connection."""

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
from quorate.values.requests import WriteEnvelope
from tests.support.protocols.command_examples import EXAMPLES, SET_UP, example_lines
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
OPEN_TO_EVERY_USER = (
    "ACL ASKING AUTH CLUSTER COMMAND DBSIZE DISCARD ECHO EXEC FLUSHALL FLUSHDB HELLO HTTP INFO KV.CLUSTER "
    "KV.MAINPORT KV.RING KV.SIZES LASTSAVE MULTI PING PUBSUB PUNSUBSCRIBE QUIT RANDOMKEY READONLY READWRITE "
    "RESET ROLE SCRIPT SELECT SENTINEL SUNSUBSCRIBE TIME UNSUBSCRIBE UNWATCH WAIT WAITAOF"
)
"""The commands that need no right. This list is written by hand, so that no declaration alone can open a command."""
_LISTED: list[Words] = [*key_commands("payroll"), *COMMANDS_ON_BUCKETS, *sorted(OPERATOR_COMMANDS)]
_KNOWN = {words[0].lower() for words in _LISTED} | set(OPEN_TO_EVERY_USER.lower().split())
FORBIDDEN_COMMANDS = _LISTED + [tuple(line.split()) for line in example_lines(lambda one: one.name not in _KNOWN)]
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
    assert {entry.name for entry in ALL_COMMANDS.values()} - guarded == set(OPEN_TO_EVERY_USER.lower().split())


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
        on_keys = (GetRequest, WriteEnvelope, KeysRequest, ExpiryRequest)
        assert all(isinstance(one, on_keys) and one.bucket == b"carts" for one in session.store.requests), words
        assert [one for one in session.store.published if one[0] != SCRIPT_CHANNEL] == [], words


def logged_in_client(clients: Clients, name: str = "shop") -> Client:
    client = clients.client()
    assert client.call("AUTH", name, PASSWORD) == b"OK"
    return client


COPIES_AND_MOVES = [
    f"{name} {words}"
    for name, words in [*EXAMPLES.items(), ("GEORADIUSBYMEMBER", "$geo m 1 km STOREDIST $to")]
    if "write" in ALL_COMMANDS[name.encode()].flags and "$to" in words.split() and words.count("$") == 2
]
"""The writes whose example has one source key, and the target `$to`."""


def test_every_command_with_sources_has_an_example_with_a_source_and_a_target() -> None:
    with_sources = {entry.name for entry in ALL_COMMANDS.values() if "sources" in entry.traits}
    assert with_sources <= {text.split()[0].lower() for text in COPIES_AND_MOVES}


@pytest.mark.parametrize("text", COPIES_AND_MOVES)
def test_a_source_key_needs_the_read_right_and_a_target_key_the_write_right(text: str) -> None:
    """The source needs the write right too if the command changes it. The test observes whether it does."""
    [key] = [word[1:] for word in text.split() if word[0] == "$" and word != "$to"]
    clients = Clients()
    clients.servers[1].logins.renew(USERS)
    admin, shop = clients.client(), logged_in_client(clients)
    for name, first, *rest in map(str.split, SET_UP):
        for source in ("carts", "catalog", "payroll", "probe") if first == key and name != "DEL" else ():
            admin.call(name, f"{source}:from", *rest)

    def words_for(source: str, target: str) -> list[str]:
        return text.replace("$to", f"{target}:to").replace(f"${key}", f"{source}:from").split()

    def run(source: str, target: str) -> bool:
        reply = shop.call(*words_for(source, target))
        done = admin.call("DEL", f"{target}:to") == 1
        assert done != str(reply).startswith("NOPERM")
        return done

    before = admin.call("DUMP", "probe:from")
    admin.call(*words_for("probe", "probe"))
    only_reads_source = admin.call("DUMP", "probe:from") == before
    assert only_reads_source == ("sources" in ALL_COMMANDS[text.split(maxsplit=1)[0].encode()].traits)

    assert not run("payroll", "carts") and not run("carts", "catalog")
    assert run("catalog", "carts") == only_reads_source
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
