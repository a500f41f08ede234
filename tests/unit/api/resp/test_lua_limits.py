"""No script can crash the process, stall the node or keep its memory for long. Without the safeguards, most of these
tests would crash the test run."""

import gc
import hashlib
import weakref
from itertools import count

import pytest

from quorate.api.resp.scripting import sandbox
from quorate.api.resp.scripting.sandbox import Invocation
from quorate.base.errors import CallerError
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients

KIB = 1024
EMPTY_INVOCATION = Invocation([], [], False, 0)


def large_reply(arguments, resp3):
    return b"$%d\r\n%b\r\n" % (400 * KIB, b"x" * 400 * KIB)


@pytest.fixture
def small_state(monkeypatch):
    monkeypatch.setattr(sandbox, "SCRIPT_TIME_MS_MAX", 10_000)  # On a busy machine, time could run out before memory.
    return sandbox.LuaSandbox(512 * KIB)


def test_a_lua_state_at_its_memory_limit_refuses_further_scripts(small_state):
    kept = []
    with pytest.raises(CallerError, match="not enough memory"):
        for number in range(100):
            kept.append(small_state.compile(b"return %d, {%b}" % (number, b"function() end," * 200)))
    with pytest.raises(CallerError, match="not enough memory"):
        small_state.compile(b"return '%b'" % (b"x" * 600 * KIB))


@pytest.mark.parametrize(
    ("body", "arguments"),
    [
        (b"return ARGV[1] .. 'x'", [b"x" * 600 * KIB]),
        (b"return {#ARGV}", [b"%d" % number for number in range(20_000)]),
        (b"return redis.call('GET', 'k')", []),
    ],
    ids=["large argument", "many arguments", "large reply"],
)
def test_data_that_exceeds_lua_memory_fails_only_the_script(small_state, body, arguments):
    outcome = small_state.run(small_state.compile(body), EMPTY_INVOCATION._replace(arguments=arguments), large_reply)
    assert outcome[:2] == (False, b"ERR not enough memory")


@pytest.mark.parametrize("bounds", ["0, 2^31 - 1", "-2^31, 2^31 - 1", "2^31, 2^31 - 1", "'0', '2147483647'"])
def test_unpack_refuses_a_range_that_overflows(bounds):
    assert "too many results" in Clients().client().call("EVAL", f"return unpack({{1}}, {bounds})", 0)


@pytest.mark.parametrize(
    ("body", "wanted"),
    [
        ("local function f(a, b, c, d, ...) return {d, select('#', ...), ...} end return f(1, 2, 3, 4, 5)", [4, 1, 5]),
        ("local function f(a, b, c, d, ...) return {a, type(d), select('#', ...)} end return f(1)", [1, b"nil", 0]),
        (
            "local t = {7} function t:f(a, b, c, ...) return {self[1], c, (...)} end return t:f(1, 2, 3, 4, 5)",
            [7, 3, 4],
        ),
        ("local function f(a, b, c, d, ...) return {arg.n, arg[2]} end return f(1, 2, 3, 4, 5, 6)", [2, 6]),
        ("local s = '--' return (function --[=[ ) ]=] (a, b, -- .)\r c, d, ...) return... end)(1, 2, 3, 4, 5)", 5),
        (
            "local select = 0 local function f(a, b, c, d, ...) local function g(...) if a then return ... end end "
            "for _ = 1, 1 do repeat a = g(9) until a end return {a, 'end ...', ...} end return f(1, 2, 3, 4, 5)",
            [9, b"end ...", 5],
        ),
        ("local function f(a, b, c, d, e) return '(a, b, c, d, ...)' end return f()", b"(a, b, c, d, ...)"),
    ],
)
def test_a_lua_vararg_function_may_have_many_named_parameters(body, wanted):
    assert Clients().client().call("EVAL", body, 0) == wanted


def test_a_lua_call_with_missing_arguments_does_not_overflow_the_stack():
    client, names = Clients().client(), ", ".join(f"a{number}" for number in range(150))
    body = f"local n = 0\nlocal function f({names},\n...) n = n + 1\nif n < 150 then f() end error('stop') end f()"
    assert "user_script:4: stop" in client.call("EVAL", body, 0)
    assert "named parameters" in client.call("EVAL", body + " " * 300 * KIB, 0)


def test_compiling_a_script_and_loading_its_arguments_each_have_a_time_limit(monkeypatch):
    client, looks = Clients().client(), count()
    digest = client.call("SCRIPT", "LOAD", "return 1")
    monkeypatch.setattr(sandbox, "thread_time", lambda: next(looks) * 0.1)
    assert "too long" in client.call("EVALSHA", digest, 0, *range(1_000))
    assert "ms to compile" in client.call("SCRIPT", "LOAD", "return 1" + " " * 100 * KIB)


def test_other_requests_run_between_the_slow_scripts_of_a_pipeline(monkeypatch):
    clients, events, run = Clients(), [], sandbox.LuaSandbox.run
    database = clients.servers[1].database
    monotonic_ms = database.clock.monotonic_ms

    def slowly(*given):
        events.append("script")
        database.scheduler.call_soon(lambda: events.append("other"))
        return run(*given)

    monkeypatch.setattr(sandbox.LuaSandbox, "run", slowly)
    monkeypatch.setattr(database.clock, "monotonic_ms", lambda: monotonic_ms() + 10 * events.count("script"))
    assert clients.client().together(*[("EVAL", "return 1", 0)] * 10) == [1] * 10
    assert events.index("other") <= 3


@pytest.mark.parametrize("command", [("SCRIPT", "LOAD", "return {}"), ("EVAL", "return {}", "0")], ids=["load", "eval"])
def test_other_requests_run_between_the_slow_compilations_of_a_pipeline(command, monkeypatch):
    clients, events, compile_script = Clients(), [], sandbox.LuaSandbox.compile
    database = clients.servers[1].database
    monotonic_ms = database.clock.monotonic_ms

    def slowly(*given):
        events.append("compile")
        database.scheduler.call_soon(lambda: events.append("other"))
        return compile_script(*given)

    monkeypatch.setattr(sandbox.LuaSandbox, "compile", slowly)
    monkeypatch.setattr(database.clock, "monotonic_ms", lambda: monotonic_ms() + 10 * events.count("compile"))
    loads = [tuple(word.format(number) for word in command) for number in range(10)]
    *_, last = clients.client().together(*loads, ("EVALSHA", hashlib.sha1(b"return 9").hexdigest(), 0))
    assert last == 9 and events.index("other") <= 3


def test_a_script_that_does_not_compile_is_not_kept():
    client = Clients().client()
    assert "Error compiling" in client.call("SCRIPT", "LOAD", "if then")
    assert client.call("SCRIPT", "EXISTS", hashlib.sha1(b"if then").hexdigest()) == [0]


def test_a_lua_state_is_freed_without_garbage_collection():
    gc.disable()
    try:
        state = sandbox.LuaSandbox()
        state.run(state.compile(b"return redis.call('GET', 'k')"), EMPTY_INVOCATION, large_reply)
        reference = weakref.ref(state)
        del state
        assert reference() is None
    finally:
        gc.enable()


def test_other_nodes_compile_a_script_only_when_they_run_it(monkeypatch):
    clients, compiled, compile_script = Clients(3), [], sandbox.LuaSandbox.compile
    monkeypatch.setattr(sandbox.LuaSandbox, "compile", lambda *given: compiled.append(1) or compile_script(*given))
    digest = clients.client(1).call("SCRIPT", "LOAD", "return 7")
    assert len(compiled) == 1
    assert clients.client(2).call("EVALSHA", digest, 0) == 7


def test_a_user_without_rights_cannot_change_the_script_cache():
    clients = Clients()
    admin, nobody, reader = clients.client(), clients.client(), clients.client()
    clients.servers[1].logins.renew({"nobody": user(), "reader": user(read=("carts",))})
    nobody.call("AUTH", "nobody", PASSWORD)
    reader.call("AUTH", "reader", PASSWORD)
    kept = reader.call("SCRIPT", "LOAD", "return 1")
    for command in [("SCRIPT", "LOAD", "return 2"), ("EVAL_RO", "return 2", 0), ("SCRIPT", "FLUSH")]:
        assert nobody.call(*command).startswith("NOPERM")
    assert admin.call("SCRIPT", "EXISTS", kept, hashlib.sha1(b"return 2").hexdigest()) == [1, 0]


def test_runaway_recursion_is_reported_at_the_line_of_the_script():
    error = Clients().client().call("EVAL", "\nlocal function f() return 1 + f() end return f()", 0)
    assert error.startswith("ERR user_script:2: ") and "overflow" in error


@pytest.mark.parametrize(
    "body",
    [
        "local t = {('x'):rep(2^16)} for n = 2, 1000 do t[n] = t[1] end return cjson.encode(t)",
        "local t = {('x'):rep(2^16)} for n = 2, 1000 do t[n] = t[1] end return cmsgpack.pack(unpack(t))",
        "return cjson.decode('[' .. ('{},'):rep(30000) .. '1]')",
        "return cmsgpack.unpack('\\220\\255\\255' .. ('\\144'):rep(65535))",
    ],
)
def test_a_cjson_or_cmsgpack_call_that_exceeds_lua_memory_fails_only_the_script(small_state, body):
    assert small_state.run(small_state.compile(body.encode()), EMPTY_INVOCATION, large_reply)[:2] == (
        False,
        b"ERR not enough memory",
    )


@pytest.mark.parametrize("convert", ["cjson.encode(t)", "cmsgpack.pack(t)", "cjson.decode(ARGV[1])"])
def test_a_cjson_or_cmsgpack_call_that_exceeds_the_time_limit_is_interrupted(convert, monkeypatch):
    state, ticks = sandbox.LuaSandbox(), count()
    script = state.compile(
        b"local t = {} for _ = 1, 14 do t = {t, t, t, t} end pcall(function() %b end)" % convert.encode()
    )
    monkeypatch.setattr(sandbox, "thread_time", lambda: next(ticks) * 0.001)
    given = EMPTY_INVOCATION._replace(arguments=[b"[%b]" % b",".join([b"[1]"] * 100_000)])
    assert state.run(script, given, large_reply)[:2] == (False, state.LATE)


def test_returning_a_lua_table_that_contains_itself_gives_an_error_as_in_redis():
    reply = Clients().client().call("EVAL", "local t = {} t[1] = t return t", 0)
    while isinstance(reply, list):
        (reply,) = reply
    assert reply == "ERR reached lua stack limit"
