"""Scripts with thousands of commands and undeclared keys, such as BullMQ's when many delayed jobs are due."""

import threading
from itertools import count
from typing import Any

import pytest

from quorate.api.resp.commands.script_calls import ScriptCalls
from quorate.api.resp.scripting import sandbox
from quorate.api.resp.scripting.scripts import Scripts
from quorate.base import limits
from quorate.data.transactions import lookahead
from quorate.data.transactions.attempts import Attempts
from tests.support.clusters.transaction_cluster import bypass_leaders
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Client, Clients

PROMOTE_JOBS_SCRIPT = """
local jobs = redis.call('ZRANGE', KEYS[1], 0, 999)
if #jobs > 0 then redis.call('ZREM', KEYS[1], unpack(jobs)) end
for _, job in ipairs(jobs) do
  if redis.call('HGET', 'job:' .. job, 'priority') == '0' then redis.call('LPUSH', KEYS[2], job) end
  redis.call('HINCRBY', 'job:' .. job, 'promoted', 1)
end
redis.call('PUBLISH', 'news', #jobs)
return #jobs
"""
INCREMENT_LOOP_SCRIPT = "for _ = 1, 300 do redis.call('INCR', KEYS[1]) end "


@pytest.fixture(autouse=True)
def slow_processor(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each read of the clock advances it by 0.2 ms, however busy the machine is."""
    looks = count()
    monkeypatch.setattr(sandbox, "thread_time", lambda: next(looks) * 0.000_2)
    monkeypatch.setattr(sandbox, "perf_counter", count().__next__)  # Otherwise Lua would rarely ask for the time.


def call_and_wait(client: Client, *command: Any) -> Any:
    client.send(command)
    return next(found for _ in range(300) for found in client.replies())


def add_delayed_jobs(client: Client, jobs: int) -> None:
    client.together(*[("HSET", f"job:{job}", "priority", 0) for job in range(jobs)])
    client.replies(2_000)
    assert call_and_wait(client, "ZADD", "delayed", *[job for job in range(jobs) for _ in "12"]) == jobs


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_script_moves_many_due_jobs_to_the_waiting_queue_exactly_once(nodes: int) -> None:
    clients = Clients(nodes)
    workers, subscriber = [clients.client(1), clients.client(2)], clients.client(3)
    subscriber.call("SUBSCRIBE", "news")
    add_delayed_jobs(workers[0], 150)
    for worker in workers:
        worker.send(("EVAL", PROMOTE_JOBS_SCRIPT, 2, "delayed", "waiting"))
    assert sorted(found for worker in workers for found in worker.replies(5_000)) == [0, 150]
    assert sorted(int(message) for _, _, message in subscriber.replies()) == [0, 150]
    assert call_and_wait(workers[0], "LRANGE", "waiting", 0, -1) == [b"%d" % job for job in reversed(range(150))]
    assert [call_and_wait(workers[1], "HGET", f"job:{job}", "promoted") for job in (0, 75, 149)] == [b"1"] * 3


@pytest.mark.sources
@pytest.mark.slow
def test_slow_scripts_on_the_same_key_do_not_starve_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each script run and each commit outlasts the key reservation of a small transaction."""
    clients = Clients(3)
    workers = [clients.client(node) for node in (1, 2, 3)]
    add_delayed_jobs(workers[0], 300)
    monkeypatch.setattr(sandbox, "LONG_SCRIPT_MS_MAX", 60_000)  # Here, three nodes share one processor's time.
    pause = ScriptCalls.pause
    monkeypatch.setattr(ScriptCalls, "pause", lambda self: pause(self, 15))
    monkeypatch.setattr(clients.cluster, "one_way_ms", lambda sender, target: 100)
    for worker in workers:
        worker.send(("EVAL", PROMOTE_JOBS_SCRIPT, 2, "delayed", "waiting"))
    clients.cluster.world.run(60_000)
    assert sorted(map(str, [found for worker in workers for found in worker.replies()])) == ["0", "0", "300"]


@pytest.mark.extended
def test_other_writers_wait_for_a_slow_script_and_continue_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    clients, run_ms = Clients(3), 10_000
    world, workers = clients.cluster.world, [clients.client(node) for node in (1, 2, 3)]
    add_delayed_jobs(workers[0], 400)
    run, large_runs = Scripts.run_in_steps, []

    async def slowly(self: Scripts, digest: bytes, body: bytes, invocation: Any, commands: ScriptCalls) -> bytes:
        reply = await run(self, digest, body, invocation, commands)
        if reply == b":400\r\n":
            large_runs.append(reply)
            await commands.pause(run_ms)
        return reply

    monkeypatch.setattr(Scripts, "run_in_steps", slowly)
    unused = [f"unused{number}" for number in range(12)]
    for worker in workers:
        worker.send(("EVAL", PROMOTE_JOBS_SCRIPT, 14, "delayed", "waiting", *unused))
        world.run(100)
    world.run(run_ms + 200)
    producers = [clients.client(node) for node in (1, 2, 3)]
    for number, producer in enumerate(producers):
        script = "redis.call('INCR', KEYS[1]) return redis.call('RPUSH', KEYS[2], 'new')"
        producer.send(("EVAL", script, 14, f"added{number}", "waiting", *unused))
    for _ in range(run_ms // 100 + 5):
        world.run(100)
        assert not any(node.peers.detector.suspects for node in clients.cluster.nodes.values())
    assert [worker.replies() for worker in workers] == [[400], [0], [0]]
    assert sorted(found for producer in producers for found in producer.replies()) == [401, 402, 403]
    assert len(large_runs) == 1, "only the first runs on all the keys"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("nodes", [1, 5])
def test_a_script_with_many_undeclared_keys_needs_few_reruns(nodes: int) -> None:
    clients = Clients(nodes)
    client, database = clients.client(), clients.servers[1].database
    assert call_and_wait(client, "EVAL", "for n = 1, 200 do redis.call('SET', 'k' .. n, n) end return 1", 0) == 1
    assert database.workspaces < 15
    assert call_and_wait(client, "MGET", "k1", "k200") == [b"1", b"200"]


def test_a_script_reads_current_values_of_undeclared_keys_even_if_the_local_copy_is_stale() -> None:
    clients = Clients(3)
    client, database = clients.client(), clients.servers[1].database
    bypass_leaders(clients.cluster.nodes[1])
    read, add = "return redis.call('GET', 'job')", "return redis.call('INCR', 'job')"
    assert (call_and_wait(client, "EVAL", add, 1, "queue"), database.workspaces) == (1, 1)
    for script, wanted in ((read, b"2"), (add, 4)):
        clients.cluster.isolate(1)
        call_and_wait(clients.client(2), "INCR", "job")
        clients.cluster.heal()
        clients.cluster.world.run(1_000)
        assert call_and_wait(client, "EVAL", script, 0) == wanted


@pytest.mark.parametrize("astray", ["redis.call('GET', 'plain:k')", "for n = 1, 1e9 do redis.call('GET', n) end"])
def test_a_script_succeeds_despite_a_wrong_speculative_read(astray: str) -> None:
    clients = Clients()
    clients.cluster.nodes[1].transactions().read_speculatively = lambda key: None  # So missing keys count as absent.
    client = clients.client()
    call_and_wait(client, "KV.BUCKET", "plain", "conflicts=lww")
    client.call("SET", "b", 1)
    script = f"redis.call('GET', 'a') if not redis.call('GET', 'b') then {astray} end return 1"
    assert call_and_wait(client, "EVAL", script, 0) == 1
    assert clients.servers[1].database.workspaces < 10
    real = "for _, name in ipairs(ARGV) do redis.call('GET', name) end"
    assert "conflicts=none" in call_and_wait(client, "EVAL", real, 0, "a", "b", "plain:k")


def test_other_scripts_run_during_a_long_one_and_do_not_see_its_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    clients, seen = Clients(), []
    long, other = clients.client(), clients.client()
    run = Scripts.run

    def noting(self: Scripts, *arguments: Any) -> bytes:
        seen.append(len(self.long_runs))
        return run(self, *arguments)

    monkeypatch.setattr(Scripts, "run", noting)
    # Bypass the leader, whose declined attempt would add a script run.
    bypass_leaders(clients.cluster.nodes[1])
    script = "redis.setresp(3) " + INCREMENT_LOOP_SCRIPT + "return redis.call('GET', KEYS[2]) == nil and ARGV[1]"
    long.send(("EVAL", script, 2, "n", "none", "own"))
    other.send(("GET", "n"), ("EVAL", "return {redis.call('GET', KEYS[1]) == false, ARGV[1]}", 1, "k", "other"))
    assert other.replies() == [None, [1, b"other"]]
    assert long.replies() == [b"own"] and seen == [0, 1]
    assert other.call("GET", "n") == b"300"


@pytest.mark.slow
def test_long_scripts_beyond_the_concurrency_limit_wait() -> None:
    clients = Clients()
    everyone = [clients.client() for _ in range(limits.LONG_SCRIPTS_MAX + 2)]
    for number, client in enumerate(everyone):
        client.send(("EVAL", INCREMENT_LOOP_SCRIPT + "return redis.call('GET', KEYS[1])", 1, number))
    assert [client.replies(500) for client in everyone] == [[b"300"]] * len(everyone)


def test_a_long_script_that_fails_keeps_its_writes_as_in_redis() -> None:
    client = Clients().client()
    error = call_and_wait(
        client,
        "EVAL",
        INCREMENT_LOOP_SCRIPT + "\npcall(redis.call, 'INCR', KEYS[1])\nredis.call('LPOP', KEYS[1])",
        1,
        "n",
    )
    assert error.startswith("WRONGTYPE") and error.endswith("@user_script:3.")
    assert client.call("GET", "n") == b"301"


@pytest.mark.extended
def test_a_long_script_works_in_a_transaction_and_in_another_database() -> None:
    client = Clients().client()
    script = INCREMENT_LOOP_SCRIPT + "redis.call('SELECT', 1) return redis.call('INCR', KEYS[1])"
    queued = (("MULTI",), ("INCR", "n"), ("EVAL", script, 1, "n"), ("INCR", "n"), ("EXEC",))
    assert client.together(*queued)[-1] == [1, 1, 302]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "rest",
    [
        "while true do end",
        "while true do redis.call('PING') end",
        "while true do pcall(function() while true do redis.call('PING') end end) end",
        "string.gsub('a', 'a', function() while true do redis.call('PING') end end)",
        "local large = ('x'):rep(2^20) for _ = 1, 200 do redis.call('SET', KEYS[1], large) end",
        "local large = ('x'):rep(2^20) for _ = 1, 200 do pcall(redis.call, 'ECHO', large) redis.call('PING') end",
    ],
    ids=[
        "endless",
        "endless commands",
        "endless in pcall",
        "endless in a callback",
        "too much data",
        "too much data in pcall",
    ],
)
def test_a_long_script_that_is_stopped_changes_nothing(rest: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if "large" not in rest:  # A script that sends too much must not run out of time first.
        monkeypatch.setattr(sandbox, "LONG_SCRIPT_MS_MAX", 1_000)
    client = Clients().client()
    cause = "transaction_bytes_max" if "large" in rest else "the script has run for too long"
    assert cause in call_and_wait(client, "EVAL", INCREMENT_LOOP_SCRIPT + rest, 1, "n")
    assert client.call("GET", "n") is None
    assert call_and_wait(client, "EVAL", INCREMENT_LOOP_SCRIPT + "return 1", 1, "n") == 1


@pytest.mark.sources
def test_the_size_of_a_scripts_command_arguments_is_checked_before_they_are_copied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Lua stores a repeated string only once, so the arguments can be far larger than Lua's memory use."""
    called, reply_to = [], ScriptCalls.reply_to
    monkeypatch.setattr(ScriptCalls, "reply_to", lambda *given: called.append(1) or reply_to(*given))
    script = "local all = {('x'):rep(2^20)} for n = 2, 70 do all[n] = all[1] end redis.call('ECHO', unpack(all))"
    assert "transaction_bytes_max" in call_and_wait(Clients().client(), "EVAL", script, 0)
    assert not called


@pytest.mark.extended
def test_a_long_script_cannot_fill_the_memory_with_short_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_BYTES_MAX", 10_000)
    client, keys = Clients().client(), [f"k{number}" for number in range(20)]
    script = INCREMENT_LOOP_SCRIPT + "for n = 2, #KEYS do redis.call('SETRANGE', KEYS[n], 1000, 'x') end return 1"
    assert "writes at most" in call_and_wait(client, "EVAL", script, 20, *keys)
    assert client.call("EXISTS", *keys) == 0
    assert call_and_wait(client, "EVAL", script, 20, "n", *["same"] * 19) == 1


def test_speculative_reads_of_a_script_stop_at_the_transaction_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    client, guessed, read_speculatively = Clients().client(), [], lookahead.Lookahead._read_speculatively
    client.together(*[("SET", f"k{number}", "x" * 1_000) for number in range(100)])
    client.connection.server.database.transaction_bytes_max = 10_000
    assert "transaction_bytes_max" in call_and_wait(
        client, "EVAL", "for n = 0, 49 do redis.call('STRLEN', 'k' .. n) end", 0
    )
    monkeypatch.setattr(Attempts, "read_immediately", lambda *given: None)
    monkeypatch.setattr(
        lookahead.Lookahead, "_read_speculatively", lambda *given: guessed.append(1) or read_speculatively(*given)
    )
    assert "transaction_bytes_max" in call_and_wait(
        client, "EVAL", "for n = 0, 99 do redis.call('STRLEN', 'k' .. n) end", 0
    )
    assert 0 < len(guessed) < 50


@pytest.mark.sources
@pytest.mark.parametrize(
    "wrapped",
    [
        "work()",
        "pcall(work)",
        "string.gsub('a', 'a', work)",
        "table.sort({1, 2}, work)",
        "local _ = setmetatable({}, {__index = work}).x",
    ],
)
def test_a_script_yields_the_event_loop_in_any_kind_of_computation(
    wrapped: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses, pause = [], ScriptCalls.pause
    monkeypatch.setattr(ScriptCalls, "pause", lambda self: pauses.append(1) or pause(self))
    work = "local function work() for _ = 1, 50000 do end redis.call('SET', KEYS[1], 'done') end "
    assert (
        call_and_wait(Clients().client(), "EVAL", f"{work}{wrapped} return redis.call('GET', KEYS[1])", 1, "k")
        == b"done"
    )
    assert len(pauses) > 5


def test_many_script_arguments_are_loaded_in_steps() -> None:
    assert call_and_wait(Clients().client(), "EVAL", "return {#ARGV, ARGV[5000]}", 0, *range(5_000)) == [5_000, b"4999"]


@pytest.mark.sources
def test_only_its_own_user_or_an_admin_can_kill_a_script(monkeypatch: pytest.MonkeyPatch) -> None:
    pause = ScriptCalls.pause
    monkeypatch.setattr(ScriptCalls, "pause", lambda self: pause(self, 20))
    clients = Clients()
    clients.servers[1].logins.renew({"ann": user(write=("carts",)), "bob": user(write=("carts",))})
    runner, ann, bob = clients.client(), clients.client(), clients.client()
    for client, name in ((runner, "ann"), (ann, "ann"), (bob, "bob")):
        client.call("AUTH", name, PASSWORD)
    for killer in (ann, clients.client()):
        runner.send(("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "carts:k"))
        assert runner.replies() == []
        assert bob.call("SCRIPT", "KILL").startswith("NOTBUSY")
        assert killer.call("SCRIPT", "KILL") == b"OK"
        assert "SCRIPT KILL" in runner.replies()[0]
        assert ann.call("GET", "carts:k") is None
    for thread in [thread for thread in threading.enumerate() if thread.name == "script"]:
        thread.join(10)
        assert not thread.is_alive()


def test_a_long_script_can_yield_the_event_loop_after_selecting_another_database() -> None:
    client = Clients().client()
    script = (
        INCREMENT_LOOP_SCRIPT
        + "redis.call('SELECT', 1) redis.pcall('SADD', 's', unpack(ARGV)) redis.call('COPY', 's', 't') "
    )
    script += "local all = redis.pcall('SORT', 't') return all.err or #all"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sandbox, "SCRIPT_COMMANDS_MS_MAX", 0)
        assert call_and_wait(client, "EVAL", script, 1, "n", *range(4_200)) == 4_200
    assert client.together(("EXISTS", "t"), ("SELECT", 1), ("SCARD", "t")) == [0, b"OK", 4_200]


@pytest.fixture
def short_commands_on_the_thread(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Slow the wall clock, so that several commands fit into one step. The returned list records for each command
    whether it ran on the script's thread."""
    looks, start, found = count(), ScriptCalls._start, []

    def noting(self, arguments):
        found.append(threading.current_thread().name == "script")
        return start(self, arguments)

    monkeypatch.setattr(sandbox, "perf_counter", lambda: next(looks) * 0.000_05)
    monkeypatch.setattr(sandbox, "SCRIPT_INSTRUCTIONS_MAX", 1_000)
    monkeypatch.setattr(ScriptCalls, "_start", noting)
    return found


@pytest.mark.sources
def test_most_short_commands_of_a_long_script_run_on_the_scripts_own_thread(short_commands_on_the_thread) -> None:
    client = Clients(1).client()
    assert (
        call_and_wait(
            client, "EVAL", f"for _ = 1, 1e5 do end {INCREMENT_LOOP_SCRIPT} return redis.call('GET', KEYS[1])", 1, "n"
        )
        == b"300"
    )
    assert 200 < sum(short_commands_on_the_thread) < 300


@pytest.mark.sources
@pytest.mark.usefixtures("short_commands_on_the_thread")
@pytest.mark.parametrize(("keys_max", "bytes_max"), [(20, 1_000_000), (1_000, 2_000)])
def test_short_commands_of_a_long_script_count_towards_the_transaction_limits(keys_max: int, bytes_max: int) -> None:
    clients = Clients(1)
    clients.servers[1].database.limit_transactions(keys_max, bytes_max)
    script = "for _ = 1, 1e5 do end for i = 1, 40 do redis.pcall('SET', 'k' .. i, ARGV[1]) end"
    assert "nothing was changed" in str(call_and_wait(clients.client(), "EVAL", script, 0, "v" * 100))
    assert call_and_wait(clients.client(), "DBSIZE") == 0
