"""Rights in the Redis protocol: the right that each command needs, and what a refusal reveals."""

import json
import logging
from typing import Any

import hiredis
import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.data.rights import Need
from quorate.dynamo.requests import GetRequest
from quorate.metadata.users import UserChange
from quorate.values.requests import WriteEnvelope
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, as_argument, make_password_hash, user
from tests.unit.api.resp.user_sessions import OPERATOR_COMMANDS, key_commands, session_of

pytestmark = pytest.mark.cheap_cases

ROUTING_COMMANDS = {
    ("KV.RING",),
    ("KV.CLUSTER",),
    ("KV.BUCKETS",),
    ("KV.SIZES",),
    ("KV.UNDO",),
    ("KV.DEFAULTS",),
    ("COMMAND",),
    ("CLUSTER", "SLOTS"),
    ("INFO",),
}


def test_every_command_has_a_declared_right() -> None:
    without_keys = {entry.name for entry in ALL_COMMANDS.values() if not entry.first_key}
    assert without_keys == {entry.name for entry in ALL_COMMANDS.values() if "need" in entry.traits}
    on_keys = [entry for entry in ALL_COMMANDS.values() if entry.first_key]
    assert [entry.name for entry in on_keys if ("readonly" in entry.flags) == ("write" in entry.flags)] == []


def test_the_example_operator_commands_include_every_command_that_needs_an_admin() -> None:
    for_admins = {
        one.name.upper() for one in ALL_COMMANDS.values() if one.traits.get("need") in (Need.ADMIN, Need.ACTION)
    }
    assert for_admins - {words[0] for words in OPERATOR_COMMANDS} == set()


@pytest.mark.parametrize("words", sorted(OPERATOR_COMMANDS), ids=" ".join)
def test_operator_commands_need_admin_rights(words: tuple[str, ...]) -> None:
    session = session_of()
    assert session.error(*words).startswith("NOPERM user 'shop' is no admin")
    assert session.store.requests == [] and not session.store.repaired and session.store.data.users
    reply = session_of("anna").call(*words)
    assert not str(reply).startswith("NOPERM")


@pytest.mark.parametrize("words", sorted(ROUTING_COMMANDS), ids=" ".join)
def test_every_user_may_run_the_routing_commands(words: tuple[str, ...]) -> None:
    assert not isinstance(session_of().call(*words), hiredis.ReplyError)


@pytest.mark.sample(30)
@pytest.mark.parametrize("words", key_commands("payroll"), ids=" ".join)
def test_a_command_on_a_key_of_a_forbidden_bucket_is_refused(words: tuple[str, ...]) -> None:
    """The answer is the same whether the key exists or not, and nothing is done."""
    answers = []
    for exists in (False, True):
        session = session_of()
        if exists:
            admin = Session(server=session.server)
            admin.call("AUTH", "sesame")
            assert admin.call("SET", "payroll:key", "9999") == b"OK"
            session.store.requests.clear()
        answers.append(session.error(*words))
        assert session.store.requests == []
    assert answers[0] == answers[1]
    assert answers[0].startswith("NOPERM user 'shop' may not ")


def test_the_write_right_includes_reading_but_the_read_right_excludes_writing() -> None:
    session = session_of()
    assert session.call("SET", "carts-eu:alice", "milk") == b"OK"
    assert session.call("GET", "carts-eu:alice") == b"milk"
    assert session.call("MGET", "carts:x", "catalog:y") == [None, None]
    assert session.call("GET", "catalog:shoe") is None
    assert session.error("SET", "catalog:shoe", "1").startswith("NOPERM user 'shop' may not write bucket 'catalog'")
    assert session.error("GET", "plain").startswith("NOPERM user 'shop' may not read bucket 'default'")
    assert session.error("GET", "").startswith("NOPERM")
    assert session.error("GET", "carts-eu").startswith("NOPERM"), "this is a key of the bucket default"


def test_listings_show_only_the_buckets_that_a_user_may_read() -> None:
    session = session_of()
    admin = Session(server=session.server)
    admin.call("AUTH", "sesame")
    for bucket in ("payroll", "carts"):
        admin.call("SET", f"{bucket}:key", "v")
        admin.call("KV.BUCKET", bucket, "ttl=9")
    assert list(json.loads(session.call("KV.BUCKETS"))) == ["carts"]
    assert session.call("KV.KEYS", "carts")[1] == [b"key"]
    assert session.call("SCAN", 0, "MATCH", "carts:*")[1] == session.call("SCAN", 0)[1] == [b"carts:key"]
    for words in (("KV.KEYS", "payroll"), ("KV.BUCKET", "payroll"), ("SCAN", 0, "MATCH", "payroll:*")):
        assert session.error(*words).startswith("NOPERM")


def test_a_scan_cursor_works_only_for_the_user_who_got_it() -> None:
    """A cursor marks a position between two keys. Another user could guess their names by adding keys around it."""
    hr = session_of()
    hr.server.logins.renew({"shop": SHOP_USER, "hr": user(write=("payroll",))})
    shop = Session(server=hr.server)
    assert hr.call("AUTH", "hr", PASSWORD) == shop.call("AUTH", "shop", PASSWORD) == b"OK"
    for key in ("payroll:a", "payroll:b", "payroll:c"):
        hr.call("SET", key, "v")
    cursor, page = hr.call("SCAN", 0, "MATCH", "payroll:*", "COUNT", 1)
    assert page == [b"payroll:a"]
    unknown = shop.error("SCAN", int(cursor) ^ 1, "MATCH", "carts:*").replace(str(int(cursor) ^ 1), "N")
    assert shop.error("SCAN", cursor, "MATCH", "carts:*").replace(cursor.decode(), "N") == unknown
    assert hr.call("SCAN", cursor, "MATCH", "payroll:*")[1] == [b"payroll:b", b"payroll:c"]
    first, second = [int(hr.call("SCAN", 0, "MATCH", "payroll:*", "COUNT", 1)[0]) for _ in range(2)]
    assert abs(second - first) > 1, "they are not counted"


def test_changed_rights_apply_to_open_connections() -> None:
    session = session_of()
    users = session.store.data.users
    session.server.logins.renew({**users, "shop": user(write=("payroll",))})
    assert session.call("SET", "payroll:key", "v") == b"OK"
    assert session.error("GET", "carts:key").startswith("NOPERM")
    session.server.logins.renew({**users, "shop": user(admin=True)})
    assert session.call("KV.USERS") is not None
    session.server.logins.renew({})
    session.scheduler.run()
    assert session.transport.closed


def test_removing_a_password_closes_only_the_connections_that_used_it() -> None:
    session = session_of()
    second = make_password_hash("another password", 2)
    both, new = [*SHOP_USER.passwords, second], [second]
    session.server.logins.renew({"shop": type(SHOP_USER)(SHOP_USER.read, SHOP_USER.write, False, both)})
    newer = Session(server=session.server)
    assert newer.call("AUTH", "shop", "another password") == b"OK"
    assert session.call("PING") == b"PONG"
    session.server.logins.renew({"shop": type(SHOP_USER)(SHOP_USER.read, SHOP_USER.write, False, new)})
    assert session.transport.closed and not newer.transport.closed
    assert newer.call("SET", "carts:a", "v") == b"OK"


def test_commands_pipelined_after_auth_wait_for_the_login_to_finish() -> None:
    """Clients send AUTH and the next commands in a single write."""
    session = Session(password="sesame")
    held: list[Any] = []
    session.server.logins._worker = lambda work, done: held.append(lambda: done(work()))
    session.server.logins.renew({"shop": SHOP_USER})
    session.receive(command("AUTH", "shop", PASSWORD) + command("SET", "carts:a", "v") + command("ACL", "WHOAMI"))
    assert session.replies() == [] and not session.transport.reading
    session.receive(command("GET", "payroll:x"))
    assert session.store.requests == []
    held.pop()()
    session.scheduler.run()
    *replies, refused = session.replies()
    assert replies == [b"OK", b"OK", b"shop"] and str(refused).startswith("NOPERM")
    assert session.transport.reading


def test_a_queued_command_runs_with_the_rights_of_the_user_who_sent_it() -> None:
    """Another user may log in, or the client may log out, before the command starts."""
    session = session_of()
    session.server.logins.renew({"shop": SHOP_USER, "hr": user(write=("payroll",))})
    session.store.mode = "held"
    session.replies()
    as_hr, as_shop = command("AUTH", "hr", PASSWORD), command("AUTH", "shop", PASSWORD)
    pipeline = as_hr + command("SET", "payroll:x", "1000") + as_shop + command("GET", "payroll:x") + as_hr
    session.receive(pipeline)
    session.store.release()
    session.scheduler.run()
    in_, done, out, refused, back = session.replies()
    assert [in_, done, out, back] == [b"OK"] * 4
    assert str(refused).startswith("NOPERM user 'shop' may not read bucket 'payroll'")
    assert session.call("ACL", "WHOAMI") == b"hr"
    session.replies()
    session.store.mode = "held"
    session.receive(as_shop + command("SET", "carts:x", "1") + command("DEL", "carts:x") + command("RESET"))
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [b"OK", b"OK", 1, b"RESET"]
    assert session.error("GET", "carts:x").startswith("NOAUTH")


def test_a_forbidden_set_is_not_coalesced_with_another_users_queued_set() -> None:
    session = session_of()
    session.server.logins.renew({"shop": SHOP_USER, "hr": user(write=("payroll",))})
    session.store.mode = "held"
    session.replies()
    sets = command("AUTH", "hr", PASSWORD) + command("SET", "payroll:x", "1") + command("SET", "payroll:x", "2")
    session.receive(sets + command("AUTH", "shop", PASSWORD) + command("SET", "payroll:x", "3"))
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    *done, refused = session.replies()
    assert done == [b"OK"] * 4 and str(refused).startswith("NOPERM")


def test_hello_can_authenticate_a_user() -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"shop": SHOP_USER})
    assert session.error("HELLO", 3, "AUTH", "shop", "wrong").startswith("WRONGPASS")
    assert session.error("ACL", "WHOAMI").startswith("NOAUTH")
    session.call("HELLO", 3, "AUTH", "shop", PASSWORD)
    assert session.call("ACL", "WHOAMI") == b"shop"
    session.call("RESET")
    assert session.error("GET", "carts:a").startswith("NOAUTH")


def test_only_admins_can_change_users() -> None:
    session = session_of("anna")
    digest = as_argument(make_password_hash())
    change = json.dumps({"read": ["logs*"]})
    assert json.loads(session.call("KV.USER", "SET", "ops", change, digest))["ops"]["read"] == ["logs*"]
    assert "hash" in session.error("KV.USER", "SET", "ops", change, "password")
    assert "JSON" in session.error("KV.USER", "SET", "ops", '{"reads": []}')
    assert "ops" not in json.loads(session.call("KV.USER", "DELETE", "ops"))
    assert session.store.data.users["shop"] == SHOP_USER
    assert UserChange().read is None


def test_the_audit_log_shows_no_value_of_an_unknown_setting(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    session = session_of("anna")
    session.server.process.settings = lambda: {"log_level": "info"}
    caplog.clear()
    session.call("CONFIG", "SET", "requirepass", "hunter2")
    session.call("CONFIG", "SET", "LOG_LEVEL", "debug", "masterauth", "hunter2", "log_level", "info")
    session.call("CONFIG", "SET", "log_level", "debug")
    actions = [record.getMessage().partition("action=")[2].partition(" result=")[0] for record in caplog.records]
    assert actions == [
        '"CONFIG SET requirepass"',
        '"CONFIG SET LOG_LEVEL debug masterauth"',
        '"CONFIG SET log_level debug"',
    ]


def test_operators_actions_are_logged_with_their_result(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    session = session_of("anna")
    digest = as_argument(make_password_hash())
    caplog.clear()
    session.call("KV.BUCKET", "carts", "ttl=9")
    session.call("KV.BUCKET", "carts")
    session.error("KV.BUCKET", "carts", "nonsense")
    session.error("KV.ABORT")
    session.call("KV.USER", "SET", "ops", "{}", digest)
    session.store.mode = "held"
    session.connection.data_received(command("KV.FORCE", '["n1"]'))
    assert len(caplog.records) == 4
    session.store.release()
    found = [record.getMessage() for record in caplog.records]
    assert all(line.startswith("action user=anna address=127.0.0.1:50000 action=") for line in found)
    assert found[0].endswith('action="KV.BUCKET carts ttl=9" result=ok')
    assert "nonsense" in found[1] and "expected property=value" in found[1]
    assert found[2].partition("result=")[2].startswith('"ERR no plan is under way')
    assert found[3].endswith('action="KV.USER SET ops {}" result=ok'), "without the hash"
    assert found[4].endswith("result=ok")
    assert session.store.counted.count("operator_actions") == 5


@pytest.mark.parametrize(
    "name", [b":1:alice", b"carts\0:alice", b"carts" + b"x" * 60 + b":alice", b"default:carts:alice", b""]
)
def test_a_key_name_without_a_valid_bucket_needs_rights_to_the_default_bucket(name: bytes) -> None:
    """This holds even if the user's patterns match the part before the colon, and KV.KEYS has just checked it."""
    session = session_of()
    assert isinstance(session.call("KV.KEYS", name.partition(b":")[0]), hiredis.ReplyError)
    for _ in range(2):
        assert "may not write bucket 'default'" in session.error("SET", name, "v")
        assert "may not read bucket 'default'" in session.error("GET", name)
        assert "may not read bucket 'default'" in session.error("MGET", "carts:a", name)
    assert [request for request in session.store.requests if isinstance(request, WriteEnvelope | GetRequest)] == []


def test_only_an_admin_can_access_a_bucket_version_that_is_being_loaded() -> None:
    session = session_of()
    assert session.error("KV.PUT", "carts:a", "v", "STAGED", 7).startswith("NOPERM")
    assert session.error("KV.GET", "carts:a", "STAGED", 7).startswith("NOPERM")


def test_the_rows_of_all_buckets_need_admin_rights() -> None:
    assert session_of().error("KV.SNAPSHOT", "", "ROWS").startswith("NOPERM")
