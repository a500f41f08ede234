"""Exit codes, error messages and outputs of commands, against a node that answers from a script."""

import json
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.api.resp import replies
from quorate.base.errors import CallerError, OutcomeUnknown, Overloaded, PeerError, Unavailable
from quorate.cli import exit_codes
from quorate.cli.connections.link import Link, reply_error
from quorate.cli.main import COMMANDS, run
from tests.unit.cli.scripted_node import ScriptedNode

pytestmark = pytest.mark.cheap_cases

ONE_VALUE_REPLY = b"*2\r\n$3\r\nctx\r\n*1\r\n*4\r\n$5\r\nhello\r\n$10\r\ntext/plain\r\n:1500000000000\r\n:0\r\n"
TWO_SIBLINGS_REPLY = b"".join(
    (
        b"*2\r\n$3\r\nctx\r\n*2\r\n",
        b"*4\r\n$1\r\na\r\n$0\r\n\r\n:1500000000000\r\n:0\r\n",
        b"*4\r\n$1\r\n\xff\r\n$0\r\n\r\n:1500000000001\r\n:1500000000002\r\n",
    )
)
ABSENT_KEY_REPLY = b"*2\r\n$0\r\n\r\n*0\r\n"


@pytest.mark.sample(10)
@pytest.mark.parametrize(
    ("reply", "arguments", "code"),
    [
        (ONE_VALUE_REPLY, ["get", "b", "k"], 0),
        (TWO_SIBLINGS_REPLY, ["get", "b", "k"], 3),
        (ABSENT_KEY_REPLY, ["get", "b", "k"], 4),
        (ABSENT_KEY_REPLY, ["delete", "b", "k"], 4),
        (b"-UNAVAILABLE too few (no answer from n2)\r\n", ["get", "b", "k"], 5),
        (b"-OVERLOADED retry-after-ms=50 busy\r\n", ["get", "b", "k"], 5),
        (b"-UNKNOWN may be done\r\n", ["put", "b", "k", "v"], 6),
        (b"-ERR r=4 is above n=3\r\n", ["get", "b", "k", "--r", "4"], 1),
        (b"-NOAUTH Authentication required.\r\n", ["get", "b", "k"], 1),
        (b"", ["get", "b", "k"], 5),
        (b"", ["put", "b", "k", "v"], 6),
        (b"$3\r\nctx\r\n", ["put", "b", "k", "v"], 0),
        (ONE_VALUE_REPLY, ["put", "b", "k", "v", "--if-absent"], 7),
        (ABSENT_KEY_REPLY, ["delete", "b", "k", "--if-context", "c"], 7),
        (b"$3\r\nctx\r\n", ["put", "b", "k", "v", "--if-context", "c"], 0),
        (ONE_VALUE_REPLY, ["put", "b", "k", "v", "--if-context", "c", "--if-absent"], 2),
        (b"!garbage", ["get", "b", "k"], 5),
        (ONE_VALUE_REPLY, ["get", "b"], 2),
        (ONE_VALUE_REPLY, ["get", "b", "k", "--r", "0"], 2),
        (ONE_VALUE_REPLY, ["put", "b", "k", "v", "--file", "x"], 2),
    ],
)
def test_each_outcome_has_its_exit_code(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str], reply: bytes, arguments: list[str], code: int
) -> None:
    assert run([*arguments, "--node", node(reply).address]) == code
    out, err = capfd.readouterr()
    assert bool(err) == (code != 0)
    assert bool(out) == (code in (0, 3))


def test_get_prints_only_the_value(node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]) -> None:
    run(["get", "b", "k", "--node", node(ONE_VALUE_REPLY).address])
    assert capfd.readouterr().out == "hello"


def test_the_get_command_prints_every_sibling_in_full(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    run(["get", "b", "k", "--node", node(TWO_SIBLINGS_REPLY).address])
    found = json.loads(capfd.readouterr().out)
    assert found["context"] == "ctx"
    assert found["siblings"] == [
        {"content_type": "application/octet-stream", "value": "a", "last_modified": "2017-07-14T02:40:00.000Z"},
        {
            "content_type": "application/octet-stream",
            "value_base64": "/w==",
            "last_modified": "2017-07-14T02:40:00.001Z",
            "expires": "2017-07-14T02:40:00.002Z",
        },
    ]


def test_delete_without_a_context_removes_the_current_value(node: Callable[..., ScriptedNode]) -> None:
    scripted = node(lambda command: TWO_SIBLINGS_REPLY if command[0] == b"KV.GET" else b"$4\r\nctx2\r\n")
    assert run(["delete", "b", "k", "--node", scripted.address]) == 0
    assert scripted.commands == [[b"KV.GET", b"b:k", b"LIFETIMES"], [b"KV.DEL", b"b:k", b"CTX", b"ctx"]]


def test_the_put_command_passes_its_options_to_the_node(node: Callable[..., ScriptedNode]) -> None:
    scripted = node(b"$3\r\nctx\r\n")
    options = ["--context", "c", "--w", "2", "--ttl", "9", "--type", "a/b", "--timeout-ms", "70", "--strict"]
    assert run(["put", "b", "k", "v", *options, "--node", scripted.address, "--password", "open"]) == 0
    auth, put = scripted.commands[0], " ".join(part.decode() for part in scripted.commands[1])
    assert auth == [b"AUTH", b"open"]
    assert put == "KV.PUT b:k v CTX c W 2 TTL 9 TYPE a/b TIMEOUT 70 STRICT"


def test_write_conditions_are_sent_to_the_node(node: Callable[..., ScriptedNode]) -> None:
    scripted = node(b"$3\r\nctx\r\n")
    run(["put", "b", "k", "v", "--if-absent", "--node", scripted.address])
    run(["put", "b", "k", "v", "--if-context", "c", "--node", scripted.address])
    run(["delete", "b", "k", "--if-context", "c", "--node", scripted.address])
    conditions = [command[command.index(b"IF") :][:2] for command in scripted.commands]
    assert conditions == [[b"IF", b"ABSENT"], [b"IF", b"c"], [b"IF", b"c"]]


def test_put_reads_the_value_from_standard_input(
    node: Callable[..., ScriptedNode], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "piped").write_bytes(b"milk\n")
    scripted = node(b"$3\r\nctx\r\n")
    for given in (["-"], ["--file", "-"]):
        with (tmp_path / "piped").open() as piped:
            monkeypatch.setattr("sys.stdin", piped)
            assert run(["put", "b", "k", *given, "--node", scripted.address]) == 0
    assert [command[:3] for command in scripted.commands] == [[b"KV.PUT", b"b:k", b"milk\n"]] * 2


def test_the_keys_command_follows_the_cursor_up_to_the_limit(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    pages = {
        b"": b"*2\r\n$1\r\nc\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        b"c": b"*2\r\n$0\r\n\r\n*1\r\n$1\r\nd\r\n",
    }
    scripted = node(lambda command: pages[command[-1] if b"CURSOR" in command else b""])
    assert run(["keys", "b", "--node", scripted.address]) == 0
    assert capfd.readouterr().out == "a\nb\nd\n"
    assert run(["keys", "b", "--limit", "2", "--node", scripted.address]) == 0
    assert capfd.readouterr().out == "a\nb\n"
    assert len(scripted.commands) == 3


def test_the_keys_command_fails_if_the_node_returns_the_same_cursor_again(node: Callable[..., ScriptedNode]) -> None:
    assert run(["keys", "b", "--node", node(b"*2\r\n$1\r\nc\r\n*0\r\n").address]) == 1


def test_errors_are_printed_as_json_on_request(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["get", "b", "k", "--json", "--node", "127.0.0.1:1"]) == 5
    assert json.loads(capfd.readouterr().err)["exit_code"] == 5


@pytest.mark.parametrize("address", ["nowhere", "127.0.0.1:0", "127.0.0.1:x"])
def test_the_error_for_a_malformed_address_names_the_node_option(
    address: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["get", "b", "k", "--node", address]) == 1
    assert "--node" in capfd.readouterr().err


@pytest.mark.slow
def test_every_command_has_help_with_an_example(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    for name in COMMANDS:
        capfd.readouterr()
        assert run([name, "--help"]) == 0
        text = capfd.readouterr().out
        assert "Example" in text, name
        assert f"quorate {name}" in text
        assert "--json" in text or name in ("bucket", "level", "secret", "start", "user"), name


def test_help_lists_every_command_and_exit_code_once(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    terms = re.findall(r"^  (\w[\w-]*)  +\S", capfd.readouterr().out, re.MULTILINE)
    codes = [str(code) for name, code in vars(exit_codes).items() if name.isupper() and isinstance(code, int)]
    assert sorted(terms) == sorted([*COMMANDS, *codes])


@pytest.mark.extended
def test_help_lists_the_simulator_without_importing_it() -> None:
    code = """
import sys
from quorate.cli.main import run
assert run(["--help"]) == 0
sys.exit(any(name.startswith("quorate_testing") for name in sys.modules))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "sim" in done.stdout.split()


def test_error_replies_become_the_matching_exceptions() -> None:
    for text, kind in (
        ("ERR x", CallerError),
        ("UNAVAILABLE x", Unavailable),
        ("UNKNOWN x", OutcomeUnknown),
        ("NEWFANGLED x", PeerError),
    ):
        assert type(reply_error(text)) is kind
    overloaded = reply_error("OVERLOADED retry-after-ms=70 busy")
    assert isinstance(overloaded, Overloaded)
    assert (str(overloaded), overloaded.retry_after_ms) == ("busy; retry in 70 ms", 70)


def test_the_cli_connection_reads_replies_that_arrive_in_pieces(node: Callable[..., ScriptedNode]) -> None:
    scripted = node(b"$100000\r\n" + b"x" * 100_000 + b"\r\n")
    with Link(scripted.address) as link:
        assert link.command("GET", "k") == b"x" * 100_000
        assert link.command("GET", "k") == b"x" * 100_000


def test_the_first_usable_node_of_several_is_used(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    full = node(b"-ERR max number of clients reached\r\n")
    redis = node(b"-ERR unknown command 'KV.CLUSTER'\r\n")
    good = node(b"*2\r\n$2\r\nc1\r\n*1\r\n*3\r\n$5\r\nhello\r\n$0\r\n\r\n:1\r\n")
    bad = f"127.0.0.1:1,{full.address},{redis.address}"
    assert run(["get", "b", "k", "--node", f"{bad},{good.address}"]) == 0
    assert capfd.readouterr().out == "hello"
    assert run(["get", "b", "k", "--node", bad]) == 5
    told = capfd.readouterr().err
    for words in ("connection refused", "has reached its connection limit", "unknown command"):
        assert words in told


def test_the_put_command_retries_only_refusals_and_only_with_a_timeout_option(
    node: Callable[..., ScriptedNode],
) -> None:
    replies = [
        b"$2\r\nc1\r\n",
        b"",
        b"-UNAVAILABLE 1 of 2 replicas answered\r\n",
        b"-OVERLOADED retry-after-ms=1 x\r\n",
    ]
    scripted = node(lambda _: replies.pop())
    assert run(["put", "b", "k", "v", "--node", scripted.address, "--timeout-ms", "60000"]) == 6, "lost: not repeated"
    assert len(scripted.commands) == 3
    replies += [b"-UNAVAILABLE 1 of 2 replicas answered\r\n"]
    assert run(["put", "b", "k", "v", "--node", scripted.address]) == 5
    assert run(["put", "b", "k", "v", "--node", scripted.address]) == 0


@pytest.mark.parametrize("words", ["keys b", "index query b i", "watch b --once"])
@pytest.mark.parametrize("form", [[], ["--json"]])
def test_listed_keys_cannot_inject_terminal_control_codes(
    node: Callable[..., ScriptedNode],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    words: str,
    form: list[str],
) -> None:
    key = "\x1b[2J\x9b1m\nend".encode()
    state = [b"context", [[key, b"", 1, 0]]]
    rows = {"keys": key, "index": [key, state] if form else key, "watch": [key, b"set", state]}
    page = [b"", [rows[words.split(maxsplit=1)[0]]], 0]
    found = node(lambda command: replies.encode(page, False))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert run([*words.split(), *form, "--node", found.address]) == 0
    line = capsys.readouterr().out.removesuffix("\n")
    assert line.isprintable()
    assert "end" in line


@pytest.mark.parametrize("words", ["get b k", "put b k v"])
def test_the_error_for_connecting_to_the_http_port_says_that_the_reply_is_http(node, capfd, words) -> None:
    address = node(b"HTTP/1.0 400 Bad Request\r\n\r\n").address
    assert run([*words.split(), "--timeout-ms", "50", "--node", address]) == 5
    assert "the reply is HTTP" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("buckets", "warns"), [(b"$2\r\n{}\r\n", True), (b'$8\r\n{"b":{}}\r\n', False), (b"-NOPERM no\r\n", False)]
)
def test_the_keys_command_warns_of_an_unknown_bucket(node, capfd, buckets, warns) -> None:
    scripted = node(lambda command: buckets if command[0] == b"KV.BUCKETS" else b"*2\r\n$0\r\n\r\n*0\r\n")
    assert run(["keys", "b", "--node", scripted.address]) == 0
    out, err = capfd.readouterr()
    assert (out, "has no keys" in err) == ("", warns)
