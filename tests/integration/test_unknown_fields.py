"""The Python clients and the command line ignore what later releases add to replies."""

import asyncio
import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import hiredis
import pytest

import quorate
import quorate.aio
from quorate.api.resp.replies import encode
from tests.support.processes.cluster import Cluster, run_cli

pytestmark = pytest.mark.integration
EXTRA_ELEMENTS = [b"added", [1]]


def with_fields(value: Any) -> Any:
    """`value` with one more field in each object, except in those that map names to things of one type."""
    if isinstance(value, list):
        return [with_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    found = {name: with_fields(item) for name, item in value.items()}
    return found | {"added_later": {"by": ["a", 1]}} if len({type(item) for item in value.values()}) > 1 else found


def with_elements(got: list[Any]) -> list[Any]:
    return [got[0], [row + EXTRA_ELEMENTS for row in got[1]], *EXTRA_ELEMENTS]


def extend_reply(command: list[bytes], reply: Any) -> Any:
    """Return `reply` with extra fields and elements, as a later release might send it."""
    if not command[0].startswith(b"KV."):
        return reply
    if isinstance(reply, bytes) and reply.startswith(b"{"):
        return json.dumps(with_fields(json.loads(reply))).encode()
    if not isinstance(reply, list):
        return reply
    if command[0] in (b"KV.GET", b"KV.PUT", b"KV.DEL"):
        return with_elements(reply)
    if command[0] == b"KV.RANGE" and b"VALUES" in command:
        return [reply[0], [[name, with_elements(got), *EXTRA_ELEMENTS] for name, got in reply[1]], *EXTRA_ELEMENTS]
    if command[0] == b"KV.SNAPSHOT" and command[2] in (b"READ", b"ROWS"):
        return [reply[0], [with_elements(row) for row in reply[1]], *EXTRA_ELEMENTS]
    return reply + EXTRA_ELEMENTS


def read_resp_messages(link: socket.socket) -> Iterator[Any]:
    reader = hiredis.Reader()
    while data := link.recv(65536):
        reader.feed(data)
        while (message := reader.gets()) is not False:
            yield message


class LaterReleaseProxy(socketserver.ThreadingTCPServer):
    """A proxy for one node that extends its replies, and names the other proxies in place of their nodes."""

    daemon_threads = True

    def __init__(self, node: str, proxies: dict[str, str]) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self._port, self._proxy_by_address = int(node.rpartition(":")[2]), proxies
        proxies[node] = f"127.0.0.1:{self.server_address[1]}"

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as node:
            replies = read_resp_messages(node)
            for command in read_resp_messages(request):
                node.sendall(hiredis.pack_command(tuple(command)))
                reply = extend_reply(command, next(replies))
                for address, proxy in self._proxy_by_address.items() if isinstance(reply, bytes) else ():
                    reply = reply.replace(address.encode(), proxy.encode())
                request.sendall(f"-{reply}\r\n".encode() if isinstance(reply, Exception) else encode(reply, False))


@pytest.fixture(scope="module")
def later(shared_cluster: Cluster) -> Iterator[str]:
    """The address of a node of a later release. Its bucket `exact` has conflicts=none."""
    assert shared_cluster.cli("bucket", "set", "exact", "conflicts=none").returncode == 0
    proxies: dict[str, str] = {}
    with ExitStack() as stack:
        for node in shared_cluster.addresses:
            server = stack.enter_context(LaterReleaseProxy(node, proxies))
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
            stack.callback(server.shutdown)
        yield proxies[shared_cluster.address()]


def test_the_synchronous_client_ignores_unknown_fields(later: str) -> None:
    with quorate.connect(later, timeout_ms=20_000) as client:
        bucket = client.bucket("sync")
        assert {"ttl", "added_later"} <= set(bucket.configure(ttl=900))
        assert later in [member.client_address for member in client.ring().members]
        assert len(client.status()["members"]) == 3
        assert client.buckets()["sync"]["ttl"] == 900
        bucket.put("{t}a", 1)
        assert bucket.update("{t}a", lambda value: value + 1) == 2
        (sibling,) = bucket.get("{t}a").siblings
        assert (sibling.value, sibling.expires_ms > sibling.last_modified_ms) == (2, True)
        assert list(bucket.keys()) == ["{t}a"]
        assert [(key, got.value) for key, got in bucket.range("{t}")] == [("{t}a", 2)]
        client.bucket("exact").put("sync", 1)
        with pytest.raises(quorate.ConditionNotMet) as refused:
            client.bucket("exact").put("sync", 2, if_absent=True)
        assert refused.value.got.value == 1


def test_the_asynchronous_client_ignores_unknown_fields(later: str) -> None:
    async def program() -> list[Any]:
        async with quorate.aio.connect(later, timeout_ms=20_000) as client:
            bucket = client.bucket("async")
            await bucket.put("{t}a", 1)
            await bucket.update("{t}a", lambda value: value + 1)
            return [key async for key in bucket.keys()] + [got.value async for _, got in bucket.range("{t}")]  # noqa: SIM118

    assert asyncio.run(program()) == ["{t}a", 2]


def test_data_commands_ignore_unknown_fields(later: str, tmp_path: Path) -> None:
    def cli(*words: str, code: int = 0) -> bytes:
        done = run_cli(*words, "--node", later)
        assert done.returncode == code, done.stderr
        return done.stdout

    cli("put", "cli", "{t}a", "one")
    assert cli("get", "cli", "{t}a") == b"one"
    assert json.loads(cli("get", "cli", "{t}a", "--json"))["value"] == "one"
    assert cli("keys", "cli") == cli("keys", "cli", "--prefix", "{t}", "--reverse") == b"{t}a\n"
    cli("export", "cli", str(tmp_path / "out.jsonl"))
    cli("import", "copy", str(tmp_path / "out.jsonl"))
    assert cli("get", "copy", "{t}a") == b"one"
    cli("delete", "cli", "{t}a")
    cli("put", "exact", "cli", "one")
    cli("put", "exact", "cli", "two", "--if-absent", code=7)
    assert b'"cli"' in cli("export", "exact")
    assert cli("export", "unused", code=4) == b""
    cli("bucket", "load", "loaded", str(tmp_path / "out.jsonl"))
    assert cli("get", "loaded", "{t}a") == b"one"
    cli("backup", str(tmp_path / "backup"))
    cli("restore", str(tmp_path / "backup"), "--bucket", "copy", "--as", "restored")
    assert cli("get", "restored", "{t}a") == b"one"


@pytest.mark.parametrize(
    "line",
    [
        *("status", "ring", "members", "transfers", "hints", "repair", "staleness", "where exact k", "user list"),
        *("bucket list", "bucket show exact", "bucket set other ttl=5", "weight n1 2 --plan-only"),
        *("tasks", "compact", "repair cli"),
    ],
)
def test_operator_commands_ignore_unknown_fields(later: str, line: str) -> None:
    done = run_cli(*line.split(), "--node", later)
    assert done.returncode == 0, done.stderr
    assert done.stdout
