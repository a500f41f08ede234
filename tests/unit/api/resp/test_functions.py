"""Libraries are stored in the cluster, where every node finds their latest code."""

from quorate.api.resp.scripting import sandbox
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.cluster_client import server_of
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Client, Clients


def library_code(body: str, name: str = "shop") -> str:
    return f"#!lua name={name}\nredis.register_function('{name}', function(keys, args) {body} end)"


def call_and_wait(client: Client, *command: object) -> object:
    """Return the reply as soon as it arrives."""
    client.send(command)
    return next(found for _ in range(5_000) for found in client.replies(2))


def test_no_node_runs_old_function_code_after_a_library_change_has_replied():
    clients = Clients(4)
    first, last = clients.client(1), clients.client(4)
    for version in range(3):
        first.send(("FUNCTION", "LOAD", "REPLACE", library_code(f"return {version}")))
        while not first.replies(1):
            call_and_wait(last, "FCALL", "shop", 0)
        assert call_and_wait(last, "FCALL", "shop", 0) == version
    assert call_and_wait(first, "FUNCTION", "DELETE", "shop") == b"OK"
    assert call_and_wait(last, "FCALL", "shop", 0) == "ERR Function not found"


def test_libraries_survive_a_restart_whatever_the_default_bucket_is():
    clients = Clients(defaults=BucketProperties(1, 1, 1, ttl=1))
    assert call_and_wait(clients.client(), "FUNCTION", "LOAD", library_code("return args[1]")) == b"shop"
    clients.cluster.world.run(2_000)
    clients.cluster.kill(1)
    clients.cluster.boot(1)
    clients.cluster.world.run(1_000)
    clients.servers[1] = server_of(clients.cluster, 1)
    assert call_and_wait(clients.client(), "FCALL", "shop", 0, "back") == b"back"


def test_function_libraries_do_not_appear_in_key_listings():
    client = Clients().client()
    call_and_wait(client, "FUNCTION", "LOAD", library_code("return redis.call('INCR', keys[1])"))
    assert client.together(("MULTI",), ("FCALL", "shop", 1, "n"), ("INCR", "n"), ("EXEC",))[-1] == [1, 2]
    assert client.together(("KEYS", "*"), ("DBSIZE",), ("FLUSHALL",), ("SCRIPT", "FLUSH"))[:2] == [[b"n"], 1]
    client.replies(1_000)
    assert call_and_wait(client, "FCALL", "shop", 1, "n") == 1


def test_changing_functions_needs_a_right_and_calls_run_with_the_callers_rights():
    clients = Clients()
    clients.servers[1].logins.renew({"app": user(write=("carts",)), "dev": user(write=("redis-functions",))})
    app, dev = clients.client(), clients.client()
    app.call("AUTH", "app", PASSWORD)
    dev.call("AUTH", "dev", PASSWORD)
    code = library_code("return redis.call('INCR', args[1])")
    assert call_and_wait(dev, "FUNCTION", "LOAD", code) == b"shop"
    for command in [("LOAD", "REPLACE", code), ("DELETE", "shop"), ("FLUSH",), ("DUMP",), ("LIST", "WITHCODE")]:
        assert app.call("FUNCTION", *command).startswith("NOPERM")
    assert app.call("FCALL", "shop", 0, "carts:n") == 1
    assert app.call("FCALL", "shop", 0, "other:n").startswith("NOPERM")


def test_function_dump_and_restore_move_libraries_to_another_cluster():
    source, target = Clients().client(), Clients().client()
    call_and_wait(source, "FUNCTION", "LOAD", library_code("return '\xe9'").encode("latin-1"))
    call_and_wait(target, "FUNCTION", "LOAD", library_code("return 2", "other"))
    payload = source.call("FUNCTION", "DUMP")
    assert call_and_wait(target, "FUNCTION", "RESTORE", payload) == b"OK"
    assert "already exists" in call_and_wait(target, "FUNCTION", "RESTORE", payload)
    assert call_and_wait(target, "FUNCTION", "RESTORE", payload, "REPLACE") == b"OK"
    assert [target.call("FCALL", name, 0) for name in ("shop", "other")] == [b"\xe9", 2]
    assert call_and_wait(target, "FUNCTION", "RESTORE", payload, "FLUSH") == b"OK"
    assert target.call("FUNCTION", "LIST", "WITHCODE") == source.call("FUNCTION", "LIST", "WITHCODE")
    target.call("SET", "k", "[]")
    for wrong in (payload[:-1], target.call("DUMP", "k")):
        assert call_and_wait(target, "FUNCTION", "RESTORE", wrong, "FLUSH").startswith("ERR")


def test_invalid_data_in_the_function_key_is_reported_and_can_be_flushed():
    client = Clients().client()
    client.call("KV.PUT", "redis-functions:libraries", '{"f": "v"}', "TYPE", "application/vnd.quorate.hash+json")
    assert "FUNCTION FLUSH" in client.call("FCALL", "shop", 0)
    assert call_and_wait(client, "FUNCTION", "FLUSH") == b"OK"
    assert client.call("FUNCTION", "LIST") == []


def test_an_endless_library_load_times_out_but_a_long_function_call_completes(monkeypatch):
    monkeypatch.setattr(sandbox, "SCRIPT_LOAD_MS_MAX", 20)
    client = Clients().client()
    assert "too long" in call_and_wait(client, "FUNCTION", "LOAD", "#!lua name=shop\nwhile true do end")
    call_and_wait(
        client, "FUNCTION", "LOAD", library_code("for _ = 1, 1100000 do end return redis.call('INCR', keys[1])")
    )
    assert call_and_wait(client, "FCALL", "shop", 1, "n") == 1


def test_a_cluster_client_may_send_a_library_change_to_every_node():
    clients = Clients(3)
    nodes = [clients.client(node) for node in (1, 2, 3)]

    def everywhere(*command):
        for node in nodes:
            node.send(command)
        return {reply for node in nodes for reply in node.replies(2_000)}

    assert everywhere("FUNCTION", "LOAD", library_code("return 1")) == {b"shop"}
    assert everywhere("FUNCTION", "LOAD", library_code("return 2")) == {"ERR Library 'shop' already exists"}
    assert everywhere("FUNCTION", "RESTORE", call_and_wait(nodes[0], "FUNCTION", "DUMP")) == {b"OK"}
    for line in ("FUNCTION DELETE shop", "FUNCTION FLUSH", "SCRIPT FLUSH", "FLUSHALL", "CONFIG SET as_redis yes"):
        assert everywhere(*line.split()) == {b"OK"}, line
    assert everywhere("FUNCTION", "DELETE", "shop") == {"ERR Library not found"}
