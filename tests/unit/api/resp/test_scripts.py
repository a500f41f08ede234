"""EVAL and related commands are atomic on one key, sandboxed and bounded."""

import hashlib
import threading
import time
from typing import Any

import pytest

from quorate.api.resp.scripting.sandbox import Invocation, LuaSandbox
from quorate.base import limits
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients

pytestmark = pytest.mark.cheap_cases

INCREMENT_SCRIPT = (
    "local n = redis.call('GET', KEYS[1]) or 0 redis.call('SET', KEYS[1], n + ARGV[1]) return tonumber(n) + ARGV[1]"
)
"""A script that would lose increments if it were not atomic."""


@pytest.fixture
def short_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.api.resp.scripting.sandbox.LONG_SCRIPT_MS_MAX", 20)


def sha1(body: str) -> str:
    return hashlib.sha1(body.encode()).hexdigest()


def run_script(body: str, *keys_and_arguments: Any) -> Any:
    return Clients().client().call("EVAL", body, *(keys_and_arguments or (0,)))


def test_concurrent_scripts_lose_no_update() -> None:
    clients = Clients(3)
    everyone = [clients.client(node) for node in (1, 2, 3) for _ in range(4)]
    for client in everyone:
        client.send(("EVAL", INCREMENT_SCRIPT, 1, "n", 2), ("EVAL", INCREMENT_SCRIPT, 1, "n", 1))
    answers = [reply for client in everyone for reply in client.replies(3_000)]
    assert len(set(answers)) == 2 * len(everyone) and max(answers) == 3 * len(everyone)
    assert clients.client(2).call("GET", "n") == b"%d" % max(answers)


def test_a_script_that_was_loaded_through_one_node_runs_through_another() -> None:
    clients = Clients(3)
    body = "return KEYS[1] .. ARGV[1]"
    assert clients.client(2).call("EVALSHA", sha1(body), 1, "k", "x") == "NOSCRIPT No matching script. Please use EVAL."
    assert clients.client(1).call("SCRIPT", "LOAD", body) == sha1(body).encode()
    assert clients.client(2).call("EVALSHA", sha1(body).upper(), 1, "k", "x") == b"kx"
    assert clients.client(3).call("SCRIPT", "EXISTS", sha1(body), "0" * 40) == [1, 0]
    assert clients.client(3).call("SCRIPT", "FLUSH") == b"OK"
    assert clients.client(3).call("EVALSHA", sha1(body), 0).startswith("NOSCRIPT")


def test_the_number_and_size_of_cached_scripts_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCRIPTS_MAX", 2)
    client = Clients().client()
    bodies = [f"return {number}" for number in range(3)]
    for body in bodies[:2]:
        client.call("EVAL", body, 0)
    client.call("EVALSHA", sha1(bodies[0]), 0)
    client.call("EVAL", bodies[2], 0)
    assert client.call("SCRIPT", "EXISTS", *map(sha1, bodies)) == [1, 0, 1]


def test_a_script_on_several_or_undeclared_keys_needs_conflicts_none() -> None:
    plain = Clients(defaults=BucketProperties(n=1, r=1, w=1)).client()
    assert "quorate bucket set carts conflicts=none" in plain.call("EVAL", INCREMENT_SCRIPT, 2, "carts:k", "carts:l", 1)
    assert "quorate bucket set carts conflicts=none" in plain.call("EVAL", "redis.pcall('DEL', 'carts:k')", 0)


@pytest.mark.extended
def test_a_script_can_use_undeclared_keys() -> None:
    client = Clients(3).client()
    client.call("MSET", "a", "b", "b", "c", "c", 5)
    follow = "return redis.call('INCR', redis.call('GET', redis.call('GET', KEYS[1])))"
    assert client.call("EVAL", follow, 1, "a") == 6
    many = "for number = 1, 150 do ARGV[number] = 'k' .. number end return redis.call('DEL', 'a', unpack(ARGV))"
    assert client.call("EVAL", many, 0) == 1
    some = "for number = 1, 30 do redis.pcall('INCR', 'k' .. number) end return redis.call('GET', 'k30')"
    assert client.call("EVAL", some, 0) == b"1"
    assert client.call("EVAL", "return redis.call('GET', 'k30')", 0) == b"1"
    assert client.call("EVAL", "return redis.call('INCR', 'k30')", 0) == 2


@pytest.mark.extended
def test_a_script_can_list_keys() -> None:
    clients = Clients(3)
    clients.servers[1].logins.renew({"shop": user(write=("carts",))})
    admin, client = clients.client(2), clients.client(1)
    admin.call("MSET", *[part for number in range(100) for part in (f"carts:{number}", number)], "stock:1", 1)
    assert client.call("AUTH", "shop", PASSWORD) == b"OK"
    clear = "local names = redis.call('KEYS', ARGV[1]) return {#names, redis.call('DEL', unpack(names))}"
    client.send(("EVAL", clear, 0, "*"))
    assert client.replies(2_000) == [[100, 100]]
    assert admin.call("KEYS", "*") == [b"stock:1"]
    refused = client.call("EVAL", "return redis.call('KEYS', 'stock:*')", 0)
    assert refused.startswith("NOPERM user 'shop' may not read bucket 'stock'")
    assert client.call("EVAL", "return redis.call('KEYS', ARGV[1])", 0, "x" * 9_999).startswith("ERR a pattern has")
    assert client.call("EVAL", "return redis.call('GET', ARGV[1])", 0, "x" * 9_999).startswith("ERR a key has")


SCAN_AND_DELETE_SCRIPT = """local cursor, removed = '0', 0
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1])
  cursor = page[1]
  for _, name in ipairs(page[2]) do removed = removed + redis.call('DEL', name) end
until cursor == '0'
return removed"""


@pytest.mark.sources
def test_a_script_can_delete_the_keys_that_it_scans_over_several_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.api.resp.commands.script_calls._SCANNED_MIN", 2)
    client = Clients().client()
    client.call("MSET", *[part for number in range(25) for part in (f"pages:{number}", 1)], "other:c", 1)
    assert client.call("EVAL", SCAN_AND_DELETE_SCRIPT, 0, "pages:*") == 25
    assert client.call("KEYS", "*") == [b"other:c"]


def test_keyless_reads_in_a_script_use_the_scripts_database() -> None:
    client = Clients().client()
    client.together(("SET", "zero", 1), ("SELECT", 1), ("SET", "one", 1), ("SELECT", 0))
    reads = "{redis.call('DBSIZE'), redis.call('RANDOMKEY'), redis.call('KEYS', '*'), redis.call('SCAN', 0)[2]}"
    both = client.call("EVAL", f"local first = {reads} redis.call('SELECT', 1) return {{first, {reads}}}", 0)
    assert both == [[1, name, [name], [name]] for name in (b"zero", b"one")]
    others = "return {redis.call('INFO', 'server'):match('redis_version'), redis.call('PUBSUB', 'NUMPAT')}"
    assert client.call("EVAL_RO", others, 0) == [b"redis_version", 0]


def test_the_key_names_that_a_script_lists_share_one_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Clients(3).client()
    client.call("MSET", "a1", 1, "b1", 1)
    both = "return #redis.call('KEYS', 'a*') + #redis.call('KEYS', 'b*')"
    assert client.call("EVAL", both, 0) == 2
    monkeypatch.setattr(limits, "SCRIPT_DATA_BYTES_MAX", 3)
    assert client.call("EVAL", both, 0).startswith("ERR KEYS finds more than 3 bytes of names")


def test_read_only_scripts_cannot_write() -> None:
    client = Clients().client()
    client.call("SET", "k", "v")
    assert client.call("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "k") == b"v"
    error = client.call("EVAL_RO", "return redis.call('SET', KEYS[1], 'w')", 1, "k")
    assert error.startswith("ERR Write commands are not allowed from read-only scripts.")
    assert client.call("GET", "k") == b"v"


def test_the_commands_of_a_script_need_the_rights_of_its_user() -> None:
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(read=("carts", "stock"), write=("carts",))})
    client = clients.client()
    assert client.call("AUTH", "shop", PASSWORD) == b"OK"
    assert client.call("EVAL", INCREMENT_SCRIPT, 1, "carts:n", 1) == 1
    assert client.call("EVAL", INCREMENT_SCRIPT, 1, "stock:n", 1).startswith(
        "NOPERM user 'shop' may not write bucket 'stock'"
    )
    assert client.call("EVAL_RO", "return redis.call('EXISTS', KEYS[1])", 1, "stock:n") == 0
    assert client.call("EVAL_RO", INCREMENT_SCRIPT, 1, "payroll:n", 1).startswith("NOPERM")


def test_a_failed_script_keeps_its_earlier_writes_as_in_redis() -> None:
    client = Clients().client()
    error = client.call("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('HGET', KEYS[1], 'f')", 1, "k")
    assert error.startswith("WRONGTYPE Operation against a key holding the wrong kind of value script: ")
    assert client.call("GET", "k") == b"1"


def test_a_script_inside_multi_is_part_of_the_transaction() -> None:
    client = Clients().client()
    queued = (("SET", "k", 5), ("EVAL", INCREMENT_SCRIPT, 1, "k", 2), ("INCR", "k"), ("EVAL", "return 1", 0))
    assert client.together(("WATCH", "k"), ("MULTI",), *queued, ("EXEC",))[-1] == [b"OK", 7, 8, 1]


@pytest.mark.parametrize(
    "endless",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "local function again() return again() end return again()",
        "return setmetatable({}, {__index = function() while true do end end}).x",
        "local all = {} for place = 1, 1e9 do all[place] = {} end",
        "local text = 'x' while true do text = text .. text end",
        "table.sort(ARGV, function() while true do end end)",
    ],
)
@pytest.mark.usefixtures("short_limit")
def test_a_script_that_would_run_forever_is_ended_and_the_next_one_runs(endless: str) -> None:
    client = Clients().client()
    error = client.call("EVAL", endless, 0, 1, 2, 3)
    assert "the script has run for too long" in error or "not enough memory" in error
    assert client.call("EVAL", "return 1", 0) == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("body", "sizes"),
    [
        ("return #ARGV", [limits.SCRIPT_DATA_BYTES_MAX + 1]),
        ("return '" + "x" * limits.SCRIPTS_BYTES_MAX + "'", []),
        ("local all = {} while true do all[#all + 1] = ARGV[1] .. #all redis.sha1hex('') end", [1 << 20]),
        ("local all = {} while true do all[#all + 1] = redis.call('ECHO', ARGV[1] .. #all) end", [4 << 20]),
    ],
)
def test_a_script_that_exceeds_its_memory_fails_without_ending_the_node(body: str, sizes: list[int]) -> None:
    """Without a guard, Lua would abort the process if it ran out of memory while loading the arguments."""
    client = Clients().client()
    assert client.call("EVAL", body, 0, *[b"x" * size for size in sizes]).startswith("ERR ")
    assert client.call("EVAL", "return #ARGV[1]", 0, b"x" * (8 << 20)) == 8 << 20


@pytest.mark.sample(10)
@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("return io.open('/etc/passwd')", "nonexistent global variable 'io'"),
        ("return os.execute('true')", "attempt to call field 'execute'"),
        ("return debug", "nonexistent global variable 'debug'"),
        ("return python", "nonexistent global variable 'python'"),
        ("return loadstring('return 1')()", "nonexistent global variable 'loadstring'"),
        ("return getfenv()", "nonexistent global variable 'getfenv'"),
        ("return coroutine", "nonexistent global variable 'coroutine'"),
        ("x = 1", "Attempt to modify a readonly table"),
        ("string.rep = 1", "Attempt to modify a readonly table"),
        ("rawset(redis, 'call', 1)", "Attempt to modify a readonly table"),
        ("getmetatable('').__index.rep = 1", "attempt to index"),
        ("return string.rep('', 2e9):match('x')", ""),
        ("table.insert({}, -2e9, 1)", "position out of bounds"),
        pytest.param("return " + "ARGV or " * 50_000 + "1", "a script can contain at most", id="long chain"),
        ("_G.x = 1", "Attempt to modify a readonly table"),
        ("rawset(_G, 'x', 1)", "Attempt to modify a readonly table"),
        ("\x1bLua", "compiled Lua is not supported"),
        ("return", ""),
        ("return redis.call('EVAL', 'return 1', 0)", "not allowed from script"),
        ("return redis.call('FLUSHDB')", "not allowed from script"),
        ("return redis.call('SUBSCRIBE', 'c')", "not allowed from script"),
        ("return redis.call('NONSENSE')", "Unknown Redis command called from script"),
        ("if then", "Error compiling script"),
    ],
)
def test_the_sandbox_refuses_unsafe_lua_code_and_forbidden_commands(body: str, error: str) -> None:
    answer = run_script(body)
    assert answer is None if not error else error in answer


@pytest.mark.sample(2)
@pytest.mark.usefixtures("short_limit")
@pytest.mark.parametrize(
    "body",
    [
        "return string.find(('a'):rep(30), ('a*'):rep(30) .. 'b')",
        "return string.find(('a'):rep(1e6), 'a*b')",
        "return string.find(('a'):rep(1e6), ('a'):rep(5e5) .. 'b', 1, true)",
        "return string.gsub(('a'):rep(1e6), ('a'):rep(900) .. 'b', '')",
        "return string.find(('('):rep(1e6), '%b()')",
        "return string.gsub(('a'):rep(1e5), '()', ('%1'):rep(1e5))",
        "return string.rep('x', 1e9)",
    ],
)
def test_a_library_call_that_would_take_long_is_interrupted(body: str) -> None:
    error = run_script(body)
    assert "the script has run for too long" in error or "not enough memory" in error


@pytest.mark.parametrize(
    ("body", "wanted"),
    [
        ("return #(' ' .. ('w'):rep(4000) .. '  '):match('^%s*(.-)%s*$')", 4_000),
        ("return select(2, (('w'):rep(4000) .. ':end'):match('^(.*):(.*)$'))", b"end"),
        ("return string.find(('a'):rep(1e5), '[' .. ('x'):rep(1e4) .. ']')", None),
        ("local long = ('abc'):rep(1e6 + 1) return {#long, long:sub(-4)}", [3_000_003, b"cabc"]),
    ],
)
def test_a_library_call_on_a_long_string_finishes(body: str, wanted: object) -> None:
    assert run_script(body) == wanted


def test_common_lua_patterns_work_on_long_strings() -> None:
    split = "local count = 0 for word in string.gmatch(ARGV[1], '([^,]+)') do count = count + 1 end return count"
    assert run_script(split, 0, "word," * 5_000) == 5_000
    assert run_script("return ARGV[1]:match('^%s*(.-)%s*$')", 0, "  a b  ") == b"a b"
    assert run_script("return {ARGV[1]:match('(%w+)=(%w+)')}", 0, "," * 2_000 + "key=value") == [b"key", b"value"]
    assert run_script("return ARGV[1]:find('needle', 1, true)", 0, "x" * 1_000_000 + "needle") == 1_000_001


def test_other_threads_do_not_use_up_a_scripts_time_limit() -> None:
    sandbox = LuaSandbox()
    script = sandbox.compile(b"redis.call('wait') for place = 1, 1000 do end return 1")

    def work() -> None:
        while time.thread_time() < 2 * (limits.SCRIPT_TIME_MS_MAX + limits.SCRIPT_COMMANDS_MS_MAX) / 1000:
            hashlib.sha1(bytes(1 << 20))

    def call(arguments: list[bytes], resp3: bool) -> bytes:
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
        return b"+OK\r\n"

    assert sandbox.run(script, Invocation([], [], False, 0), call) == (True, b":1\r\n", 0)


def test_random_numbers_differ_between_script_calls_but_not_between_reruns_of_one_call() -> None:
    client = Clients().client()
    undeclared = "local name = 'k' .. math.random(2^30) redis.call('SET', name, 1) return name"
    names = {client.call("EVAL", undeclared, 0) for _ in range(5)}
    assert len(names) > 1 and set(client.call("KEYS", "*")) == names


PUBLISH_SCRIPT = (
    "local n = redis.call('INCR', 'n') redis.call('PUBLISH', 'news', n) redis.call('INCR', 'other') return n"
)


def test_a_script_publishes_once_however_often_it_is_rerun() -> None:
    clients = Clients(3)
    subscriber = clients.client(2)
    subscriber.call("SUBSCRIBE", "news")
    everyone = [clients.client(node) for node in (1, 2, 3) for _ in range(3)]
    for client in everyone:
        client.send(("EVAL", PUBLISH_SCRIPT, 0))
    assert sorted(int(message) for _, _, message in subscriber.replies(5_000)) == list(range(1, 10))
    assert clients.client(2).call("EVAL", "return redis.call('PUBLISH', 'news', 1)", 0) == 1


@pytest.mark.usefixtures("short_limit")
def test_a_script_that_does_not_commit_publishes_nothing() -> None:
    clients = Clients(3)
    subscriber, client = clients.client(), clients.client()
    subscriber.call("SUBSCRIBE", "news")
    assert "too long" in client.call("EVAL", "redis.call('PUBLISH', 'news', 0) while true do end", 0)
    assert "read-only" in client.call("EVAL_RO", "redis.call('PUBLISH', 'news', 0)", 0)
    client.call("WATCH", "watched")
    clients.client(2).call("SET", "watched", 1)
    queued = (("MULTI",), ("EVAL", PUBLISH_SCRIPT, 0), ("EVAL", PUBLISH_SCRIPT, 0), ("EXEC",))
    assert client.together(*queued)[-1] is None
    assert subscriber.replies() == []
    assert client.together(*queued)[-1] == [1, 2]
    assert [message for _, _, message in subscriber.replies()] == [b"1", b"2"]
    clients.servers[1].logins.renew({"shop": user(write=("carts",))})
    client.call("AUTH", "shop", PASSWORD)
    assert client.call("EVAL", "redis.call('PUBLISH', 'news', 0)", 0).startswith("NOPERM")


def test_scripts_can_use_time_and_json() -> None:
    assert run_script("return #redis.call('TIME')") == 2
    body = """local all = cjson.decode(ARGV[1]) all.n = all.n + 1 all.list[3] = cjson.null return cjson.encode(all)"""
    import json

    given = {"n": 1, "list": ['\u00e9\n"/', {"deep": [True, False]}], "text": "\U0001f600", "none": None}
    answer = json.loads(run_script(body, 0, json.dumps(given)))
    assert answer == {**given, "n": 2, "list": [*given["list"], None]}  # type: ignore[misc]


@pytest.mark.parametrize(
    ("setting", "action", "changed", "usual"),
    [
        ("encode_keep_buffer(false)", "cjson.encode_keep_buffer", [1, None], [1, 1]),
        (
            "encode_max_depth(1)",
            "cjson.encode, {{1}}",
            [None, b"Cannot serialise, excessive nesting (2)"],
            [1, b"[[1]]"],
        ),
        ("decode_max_depth(1)", "cjson.decode, '[[1]]'", [None, b"Found too many nested data structures"], [1, [[1]]]),
        (
            "encode_invalid_numbers(true)",
            "cjson.encode, {0/0, -1/0}",
            [1, b"[nan,-inf]"],
            [None, b"Cannot serialise number: must not be NaN or Inf"],
        ),
    ],
)
def test_a_cjson_setting_lasts_for_only_one_script(setting: str, action: str, changed: object, usual: object) -> None:
    client = Clients().client()
    assert client.call("EVAL", f"cjson.{setting} return {{pcall({action})}}", 0) == changed
    assert client.call("EVAL", f"return {{pcall({action})}}", 0) == usual
