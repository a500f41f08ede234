"""`quorate.local()`: a real cluster on this machine, for tests, scripts and notebooks.

A child process supervises the nodes (`cli/nodes/attached_cluster.py`), and this module sends it orders. So the caller
needs no event loop or signal handler, and does not import the server. Where only the client is installed, the child is
the `quorate` command on the PATH, which may run on another Python.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Generator, Iterable
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import quote

import msgspec

from quorate import __version__
from quorate._process import environment_without_settings, quorate_command
from quorate.base.errors import CallerError, QuorateError, StartupError, Unavailable
from quorate.client import asynchronous, synchronous
from quorate.client.isolation import ISOLATION
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.interface.local_control import ORDER_TIMEOUT_S, Order, Reply
from quorate.metadata.users import SALT_BYTES, UserChange, hash_generated_password

TIMEOUT_MS: Final = 5_000
"""The time limit of the clients' calls. It is longer than usual, because tests often run on busy machines."""
_STOP_TIMEOUT_S: Final = 40
_INSTALL_ADVICE: Final = "run `QUORATE_COMPILE=0 uv tool install --force --python 3.14 .` in Quorate's repository"
_LOG_BYTES_MAX: Final = 1024 * 1024
_LOG_LINES_IN_ERRORS: Final = 10

Folder = str | os.PathLike[str]


@dataclass(frozen=True)
class Node:
    """The addresses of one node. They stay the same after a restart or a reset."""

    name: str
    address: str
    """The "host:port" for `quorate.connect` and Redis clients."""
    http_url: str

    @property
    def redis_url(self) -> str:
        return f"redis://{self.address}"

    @property
    def dynamodb_endpoint(self) -> str:
        return self.http_url


def _bucket_list(buckets: Iterable[str]) -> list[str]:
    return [buckets] if isinstance(buckets, str) else list(buckets)


def _find_server() -> tuple[list[str], dict[str, str]]:
    """Return the `quorate` command of this version, and its environment. Raises `StartupError`."""
    environment = environment_without_settings()
    if find_spec("quorate.cli") is not None:
        return quorate_command(), environment
    path = shutil.which("quorate")
    if path is None:
        raise StartupError(
            "a local cluster needs the server, and only quorate-client is installed here. Put the command `quorate` of "
            f"version {__version__} on the PATH: {_INSTALL_ADVICE}"
        )
    for name in ("PYTHONHOME", "PYTHONPATH"):  # They would make the server's Python load this one's packages.
        environment.pop(name, None)
    if (version := _version_of(path, environment)) != __version__:
        raise StartupError(
            f"a local cluster needs Quorate {__version__}, the version of this client, but {path} is {version}. To "
            f"install it, {_INSTALL_ADVICE}"
        )
    return [path], environment


def _version_of(path: str, environment: dict[str, str]) -> str:
    try:
        done = subprocess.run(
            [path, "--version"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            env=environment,
            timeout=ORDER_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        problem = str(error)
    else:
        if found := re.search(r"^quorate (\S+)", done.stdout, re.MULTILINE):
            return found[1]
        problem = repr((done.stderr or done.stdout).strip()[-200:])
    raise StartupError(f"{path} does not report a version of Quorate: {problem}. To install it, {_INSTALL_ADVICE}")


class _Cluster:
    """The supervisor's process, and what the synchronous and the asyncio cluster have in common."""

    def __init__(self, nodes: int | None, as_redis: bool, data: Folder | None) -> None:
        if nodes is not None and type(nodes) is not int:
            raise CallerError(f"nodes must be a whole number; got {nodes!r}")
        command, environment = _find_server()
        self.nodes: dict[str, Node] = {}
        """The nodes by name: n1, n2, …"""
        self.closed = False
        self._password: str | None = None
        self._passwords_by_user: dict[str, str] = {}
        self._owner_pid = os.getpid()
        self._lock = threading.Lock()
        self._last_order_id = 0
        self._receive_buffer = b""
        folder = "" if data is None else str(Path(data).expanduser().absolute())
        first = Order(0, "start", parent=self._owner_pid, nodes=nodes, as_redis=bool(as_redis), data=folder)
        self._log_start_offset = 0
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 - `_stop` closes it
        self._supervisor_socket, theirs = socket.socketpair()
        self._supervisor_socket.settimeout(2 * ORDER_TIMEOUT_S)
        with theirs:
            self._process = subprocess.Popen(
                [*command, "supervise", msgspec.json.encode(first).decode()],
                stdin=theirs.fileno(),
                stdout=self._log,
                stderr=self._log,
                env=environment,
                start_new_session=True,  # Interrupting a notebook's cell or a debugger must not stop the nodes.
            )
        self._supervisor_pid = self._process.pid
        """Another process than `_process`, if the command is a wrapper script."""
        atexit.register(self._stop)

    def __repr__(self) -> str:
        return f"<local Quorate cluster {'(closed)' if self.closed else self.address}>"

    @property
    def address(self) -> str:
        """The addresses of all nodes, for `quorate.connect` and `QUORATE_NODE`."""
        return ",".join(node.address for node in self.nodes.values())

    @property
    def redis_url(self) -> str:
        """The first node's URL for Redis clients."""
        return next(iter(self.nodes.values())).redis_url

    @property
    def http_url(self) -> str:
        """The first node's URL for HTTP clients. The dashboard is at `/ui/`."""
        return next(iter(self.nodes.values())).http_url

    @property
    def dynamodb_endpoint(self) -> str:
        """The `endpoint_url` for AWS clients, which may use any region and any credentials."""
        return self.http_url

    def log(self) -> str:
        """The last megabyte that the nodes have logged since the last reset."""
        self._check_open()
        start = max(self._log_start_offset, self._log_size() - _LOG_BYTES_MAX)
        return os.pread(self._log.fileno(), _LOG_BYTES_MAX, start).decode(errors="replace")

    def _log_size(self) -> int:
        return os.fstat(self._log.fileno()).st_size

    def _check_open(self) -> None:
        if self.closed:
            raise CallerError("this local cluster is closed. Start another with quorate.local()")

    def _check_node_names(self, names: tuple[str, ...]) -> None:
        self._check_open()
        for name in names:
            if not isinstance(name, str) or name not in self.nodes:
                raise CallerError(f"no node is called {name!r}. This cluster has {', '.join(self.nodes)}")

    def _client_options(self, names: tuple[str, ...], timeout_ms: float, user: str | None) -> dict[str, Any]:
        self._check_node_names(names)
        seeds = [self.nodes[name].address for name in names or self.nodes]
        if user is not None and user not in self._passwords_by_user:
            raise CallerError(f"this cluster has no user {user!r}. Call add_user first")
        password = self._password if user is None else self._passwords_by_user[user]
        return {"seeds": seeds, "user": user, "password": password, "timeout_ms": timeout_ms, "direct": bool(names)}

    def _add_user(self, name: str, read: Iterable[str], write: Iterable[str]) -> str:
        change = UserChange(_bucket_list(read), _bucket_list(write))
        arguments = [b"SET", name.encode(), msgspec.json.encode(change)]
        password = self._passwords_by_user.get(name)
        if password is None:
            password = secrets.token_urlsafe()
            hashed = hash_generated_password(password.encode(), secrets.token_bytes(SALT_BYTES))
            arguments.append(f"{hashed.kind}:{hashed.salt.hex()}:{hashed.digest.hex()}".encode())
        with synchronous.connect(**self._client_options((), TIMEOUT_MS, None)) as admin:
            admin._calls.run(Command("KV.USER", encode(b"KV.USER", *arguments), bytes, Safety.ONCE), b"", None)
        self._passwords_by_user[name] = password
        return f"quorate://{quote(name, safe='')}:{password}@{self.address}"

    def _wait_until_started(self) -> None:
        reply = self._receive_reply()
        self.nodes = {name: Node(name, one.client, f"http://{one.http}") for name, one in reply.nodes.items()}
        self._password = reply.password or None
        self._supervisor_pid = reply.supervisor
        ISOLATION.local_addresses.update(node.address for node in self.nodes.values())

    def _send_to_supervisor(self, do: Any, names: tuple[str, ...] = ()) -> None:
        self._check_node_names(names)
        if os.getpid() != self._owner_pid:
            raise CallerError(f"only the process that started this cluster can {do} its nodes")
        if do == "partition" and len(set(names)) in (0, len(self.nodes)):
            raise CallerError("a partition needs nodes on both sides. Use nodes=3, and name some: partition('n3')")
        with self._lock:
            self._last_order_id += 1
            if do == "reset":
                self._passwords_by_user.clear()
                self._log_start_offset = self._log_size()
            with suppress(OSError):  # `_receive_reply` reports that the supervisor has ended.
                self._supervisor_socket.sendall(msgspec.json.encode(Order(self._last_order_id, do, names)) + b"\n")
            self._receive_reply()

    def _receive_reply(self) -> Reply:
        """Wait for the reply to the last order. Replies to earlier orders, which were interrupted, are skipped."""
        reply = Reply(-1)
        while reply.id != self._last_order_id:
            while b"\n" not in self._receive_buffer:
                chunk = b""
                with suppress(OSError):
                    chunk = self._supervisor_socket.recv(65_536)
                if not chunk:
                    raise self._error_with_log_tail(
                        Unavailable,
                        "the process that supervises this local cluster has exited or does not respond. Start a new "
                        "cluster",
                    )
                self._receive_buffer += chunk
            line, _, self._receive_buffer = self._receive_buffer.partition(b"\n")
            reply = msgspec.json.decode(line, type=Reply)
        if reply.error_type == "CallerError":
            raise CallerError(reply.error)
        if reply.error:
            raise self._error_with_log_tail(
                Unavailable if reply.error_type == "Unavailable" else StartupError, reply.error
            )
        return reply

    def _error_with_log_tail(self, error_type: type[QuorateError], message: str) -> QuorateError:
        lines = self.log().splitlines()[-_LOG_LINES_IN_ERRORS:]
        return error_type("\n".join([f"{message}. The log ends with:", *lines]) if lines else message)

    def _stop(self) -> None:
        if self.closed or os.getpid() != self._owner_pid:  # A forked process leaves its parent's cluster running.
            return
        self.closed = True
        ISOLATION.local_addresses.difference_update(node.address for node in self.nodes.values())
        atexit.unregister(self._stop)
        if self._process.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self._supervisor_pid, signal.SIGTERM)
        try:
            self._process.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._supervisor_socket.close()
        self._log.close()


class LocalCluster(_Cluster):
    """A running cluster on this machine. Start one with `quorate.local`.

    Each fault has taken effect when its method returns. If no fault is left, the nodes have also caught up.
    """

    def __init__(self, nodes: int | None, as_redis: bool, data: Folder | None) -> None:
        super().__init__(nodes, as_redis, data)
        self._client: synchronous.Client | None = None
        self._clients: list[synchronous.Client] = []
        try:
            self._wait_until_started()
        except BaseException:
            self._stop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def client(self) -> synchronous.Client:
        """A client that uses all nodes."""
        if self._client is None:
            self._client = self.connect()
        return self._client

    def connect(self, *names: str, timeout_ms: float = TIMEOUT_MS, user: str | None = None) -> synchronous.Client:
        """Open a client that reaches only the named nodes, or all if none is named. It closes with the cluster."""
        client = synchronous.connect(**self._client_options(names, timeout_ms, user))
        self._clients.append(client)
        return client

    def add_user(self, name: str, *, read: Iterable[str] = (), write: Iterable[str] = ()) -> str:
        """Add a user who may only `read` or `write` these buckets, such as "carts*". `connect(user=name)` logs in.

        Returns a URL with the user's password, for `quorate.connect` or QUORATE_NODE.
        """
        return self._add_user(name, read, write)

    def kill(self, *names: str) -> None:
        """Kill the named nodes with SIGKILL, or all if none is named. Their data stays."""
        self._send_to_supervisor("kill", names)

    def restart(self, *names: str) -> None:
        """Start the named nodes again with their data, or all if none is named. Running ones are killed first."""
        self._send_to_supervisor("restart", names)

    def partition(self, *names: str) -> None:
        """Separate the named nodes from the others, in place of any earlier partition.

        Clients still reach all nodes. To stay on one side, use `connect("n3")` or that node's URL.
        """
        self._send_to_supervisor("partition", names)

    def heal(self) -> None:
        """End the partition."""
        self._send_to_supervisor("heal")

    def reset(self) -> None:
        """Reset a temporary cluster: remove all data, settings and faults. Clients lose their connections."""
        self._send_to_supervisor("reset")

    def close_clients(self) -> None:
        """Close `client` and all clients from `connect`. The nodes keep running."""
        self._client = None
        while self._clients:
            self._clients.pop().close()

    def close(self) -> None:
        """Stop the nodes, and remove their data if it is temporary."""
        try:
            self.close_clients()
        finally:
            self._stop()


class AsyncLocalCluster(_Cluster):
    """Like `LocalCluster`, for asyncio. Start one with `quorate.aio.local`."""

    client: asynchronous.Client
    """A client that uses all nodes."""

    def __init__(self, nodes: int | None, as_redis: bool, data: Folder | None) -> None:
        super().__init__(nodes, as_redis, data)
        self._clients: list[asynchronous.Client] = []

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if not self.nodes:
            try:
                await asyncio.to_thread(self._wait_until_started)
                self.client = await self.connect()
            except BaseException:
                await self.close()
                raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def connect(
        self, *names: str, timeout_ms: float = TIMEOUT_MS, user: str | None = None
    ) -> asynchronous.Client:
        """Open a client that reaches only the named nodes, or all if none is named. It closes with the cluster."""
        client = await asynchronous.connect(**self._client_options(names, timeout_ms, user))
        self._clients.append(client)
        return client

    async def add_user(self, name: str, *, read: Iterable[str] = (), write: Iterable[str] = ()) -> str:
        """Add a user who may only `read` or `write` these buckets, such as "carts*". `connect(user=name)` logs in.

        Returns a URL with the user's password, for `quorate.connect` or QUORATE_NODE.
        """
        return await asyncio.to_thread(self._add_user, name, read, write)

    async def kill(self, *names: str) -> None:
        """Kill the named nodes with SIGKILL, or all if none is named. Their data stays."""
        await asyncio.to_thread(self._send_to_supervisor, "kill", names)

    async def restart(self, *names: str) -> None:
        """Start the named nodes again with their data, or all if none is named. Running ones are killed first."""
        await asyncio.to_thread(self._send_to_supervisor, "restart", names)

    async def partition(self, *names: str) -> None:
        """Separate the named nodes from the others, in place of any earlier partition."""
        await asyncio.to_thread(self._send_to_supervisor, "partition", names)

    async def heal(self) -> None:
        """End the partition."""
        await asyncio.to_thread(self._send_to_supervisor, "heal")

    async def reset(self) -> None:
        """Reset a temporary cluster: remove all data, settings and faults. Clients lose their connections."""
        await asyncio.to_thread(self._send_to_supervisor, "reset")

    async def close(self) -> None:
        """Stop the nodes, and remove their data if it is temporary."""
        try:
            while self._clients:
                await self._clients.pop().close()
        finally:
            await asyncio.to_thread(self._stop)


def local(nodes: int | None = None, *, as_redis: bool = False, data: Folder | None = None) -> LocalCluster:
    """Start a cluster on free ports of this machine, and wait until it is ready.

    It has one node by default. `as_redis` makes it act as one Redis server, like `quorate up --as-redis`. Its data is
    temporary, unless you name a folder in `data`: a later call with that folder resumes the cluster, on the same ports.
    A temporary cluster has `durability=os`, so its writes do not wait for the disk.

    The cluster runs until `close()`, the end of a `with` block, or the end of this process, even by `kill -9`.
    With only quorate-client installed, it starts the command `quorate` on the PATH, which must have the same version.
    Raises `CallerError` for invalid arguments, and `StartupError` if a node cannot start.
    """
    return LocalCluster(nodes, as_redis, data)


def async_local(nodes: int | None = None, *, as_redis: bool = False, data: Folder | None = None) -> AsyncLocalCluster:
    """Like `quorate.local`, for asyncio: `async with quorate.aio.local() as cluster`, or `await` it."""
    return AsyncLocalCluster(nodes, as_redis, data)
