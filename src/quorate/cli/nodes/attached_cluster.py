"""The process behind `quorate.local()`: a supervisor that is controlled by the program that started it.

Its stdin is a socket. It answers each `Order` with a `Reply`, once the nodes have reached the new state. When the
socket or the program ends, it stops the nodes and removes their temporary data.

A reset replaces the nodes with new ones, which have the same addresses and empty directories. Forks make that fast.
Erasing the data of running nodes instead would have to cover every kind of state that a client can create.
"""

import asyncio
import os
import random
import shutil
import signal
import socket
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

import click
import msgspec

from quorate.base.errors import CallerError, QuorateError, StartupError, Unavailable
from quorate.cli.nodes.forked_node import ForkedNode, prepare_forks
from quorate.cli.nodes.local_cluster import NODES_MAX, PEER_PORT_OFFSET, LocalCluster, plan_cluster
from quorate.cli.nodes.supervisor import Child, NodeSpec, Supervisor, describe_exit, send_to_child, state_of
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.calls.reports import ShowHints
from quorate.interface.local_control import ORDER_TIMEOUT_S, LocalAddresses, Order, Reply
from quorate.net.address import split_address
from quorate.server.addresses import LOOPBACK
from quorate.server.cluster.cluster_file import mark_served, read_cluster_file, write_cluster_file
from quorate.server.cluster.identity import HTTP_PORT_OFFSET
from quorate.server.directory.data_directory import erase_node, restrict_to_owner, set_private_umask

BASE_PORTS: Final = range(31_100, 32_500)
"""A cluster's base port is chosen from these. They are below the ephemeral range, so no outgoing connection takes a
killed node's port."""
_PARENT_CHECK_INTERVAL_S: Final = 0.5
_POLL_INTERVAL_S: Final = 0.02
_CHANGE_WAIT_S: Final = 20


class AttachedCluster(Supervisor):
    """Runs the nodes of `plan`. Unlike `quorate up`, it keeps running after all nodes have ended."""

    def __init__(self, plan: LocalCluster, is_temporary: bool) -> None:
        super().__init__(plan.specs(), "node", os.environ, lambda _: None, as_events=False, controlled=True)
        self._plan = plan
        self._is_temporary = is_temporary
        self._members = {member.name: member for member in plan.cluster.ring.members}
        self._partitioned_nodes: frozenset[str] = frozenset()
        """The nodes on one side of the simulated network partition. Empty if there is no partition."""

    async def serve(self, channel: socket.socket, first: Order) -> None:
        """Carry out orders until the channel or the parent ends, or a signal arrives."""
        ended, is_wrapped = asyncio.Event(), os.getppid() != first.parent
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, ended.set)
        async with asyncio.TaskGroup() as self._group:
            obeying = self._group.create_task(self._read_orders(channel, first))
            obeying.add_done_callback(lambda _: ended.set())
            # Also poll the parent, because a fork of the parent can keep the channel open after the parent exits.
            while not ended.is_set() and _is_running(first.parent, is_wrapped):
                with suppress(TimeoutError):
                    await asyncio.wait_for(ended.wait(), _PARENT_CHECK_INTERVAL_S)
            obeying.cancel()
            self._stop_requests = 1
            await (self._kill_nodes(self._children) if self._is_temporary else self._stop_nodes())

    async def _read_orders(self, channel: socket.socket, order: Order) -> None:
        reader, writer = await asyncio.open_connection(sock=channel)
        with closing(writer), suppress(ConnectionError):
            while True:
                writer.write(msgspec.json.encode(await self._answer_order(order)) + b"\n")
                if not (line := await reader.readline()):
                    return
                order = msgspec.json.decode(line, type=Order)

    async def _answer_order(self, order: Order) -> Reply:
        try:
            async with asyncio.timeout(ORDER_TIMEOUT_S):
                await self._run_order(order)
                await self._wait_until_settled()
        except TimeoutError:
            states = ", ".join(f"{name} is {state_of(child)}" for name, child in self._children.items())
            return _error_reply(order, Unavailable(f"{order.do} did not finish within {ORDER_TIMEOUT_S} s: {states}"))
        except QuorateError as error:
            return _error_reply(order, error)
        nodes = {name: LocalAddresses(one.client_address, one.http_address) for name, one in self._members.items()}
        return Reply(order.id, nodes, self._plan.cluster.password, supervisor=os.getpid())

    async def _run_order(self, order: Order) -> None:
        names = dict.fromkeys(order.names or self._members)
        if order.do in ("kill", "restart", "partition"):
            # Let pending bucket changes reach all nodes first. After the fault they could not finish, and the old r and
            # w would stay in force.
            with suppress(TimeoutError):
                await asyncio.wait_for(self._poll_until(self._has_no_change_pending), _CHANGE_WAIT_S)
        match order.do:
            case "start":
                await self._start_nodes(spec.name for spec in self.nodes_to_start())
                await self._wait_until(self._is_connected)
                if not self._is_temporary:
                    mark_served(self._plan.cluster_path)
            case "kill":
                await self._kill_nodes(names)
            case "restart":
                await self._kill_nodes(names)
                await self._start_nodes(names)
            case "partition" | "heal":
                self._partitioned_nodes = frozenset(order.names)
                for child in self._running_children():
                    self._send_partition(child)
            case "reset":
                await self._erase_and_restart()

    async def _erase_and_restart(self) -> None:
        if not self._is_temporary:
            raise CallerError(f"reset would erase {self._plan.path}. Leave out `data` to get a temporary cluster")
        await self._kill_nodes(self._members)
        self._partitioned_nodes = frozenset()
        erase_nodes(self._plan)
        write_cluster_file(self._plan.cluster_path, self._plan.cluster)
        await self._run_order(Order(0, "start"))

    async def _kill_nodes(self, names: Iterable[str]) -> None:
        children = [self._children[name] for name in names if name in self._children]
        for child in children:
            child.killed = True
            child.process.kill()
        for child in children:
            await child.ended.wait()

    async def _start_nodes(self, names: Iterable[str]) -> None:
        wanted = list(names)
        for spec in self.specs:
            if spec.name in wanted:
                await self._start(spec)
        children = [self._children[name] for name in wanted]
        await self._wait_until(lambda: all(child.ready or child.ended.is_set() for child in children))
        for child in children:
            if child.ended.is_set():
                raise StartupError(f"{child.spec.name} did not start ({describe_exit(child.process.returncode or 0)})")

    async def _start(self, spec: NodeSpec) -> None:
        await super()._start(spec)
        self._send_partition(self._children[spec.name])

    async def _spawn(self, command: list[str], descriptors: tuple[int, ...]) -> ForkedNode:
        return await ForkedNode.start(command[command.index("start") :])

    def _report_end(self, child: Child, code: int) -> None:
        if not child.killed:
            self._print_notice(f"{child.spec.name} ended ({describe_exit(code)}).", "yellow")

    def _send_partition(self, child: Child) -> None:
        others = [
            member.number for name, member in self._members.items() if self._are_partitioned(name, child.spec.name)
        ]
        send_to_child(child, {"do": "partition", "members": others})
        if child.cut:  # The dashboard has cut this node off.
            child.cut = False
            send_to_child(child, {"do": "heal"})

    def _are_partitioned(self, one: str, other: str) -> bool:
        return (one in self._partitioned_nodes) != (other in self._partitioned_nodes)

    def _running_by_name(self) -> dict[str, Child]:
        return {name: child for name, child in self._children.items() if state_of(child) == "running"}

    def _is_connected(self) -> bool:
        """True if each running node is connected to exactly the running nodes on its side of the partition."""
        running = self._running_by_name()
        return all(
            child.peers & self._members.keys()
            == {other for other in running if other != name and not self._are_partitioned(name, other)}
            for name, child in running.items()
        )

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()
            self._changed.clear()

    async def _wait_until_settled(self) -> None:
        """Wait until the nodes are connected. If none is down or cut off, also wait until all have the writes that they
        missed."""
        await self._wait_until(self._is_connected)
        await self._poll_until(self._has_caught_up)

    async def _poll_until(self, condition: Callable[[], Awaitable[bool]]) -> None:
        """Poll the nodes until `condition` holds. Returns without waiting if a node is down or cut off."""
        while not self._partitioned_nodes and len(self._running_by_name()) == len(self._members):
            try:
                if await condition():
                    return
            except PermissionError:  # The cluster has a password, so its state cannot be polled.
                return
            except OSError, ValueError:
                pass
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _has_caught_up(self) -> bool:
        """True if all nodes are ready, and have delivered all their hints."""
        addresses = [member.http_address for member in self._members.values()]
        for address in addresses:
            await _http_get(address, "/readyz")
        if len(addresses) == 1:
            return True
        report = await _http_call(addresses[0], ShowHints())
        return not report.hints and None not in report.nodes.values()

    async def _has_no_change_pending(self) -> bool:
        """True if all nodes have the same ring version, and no change of members or buckets is in progress."""
        addresses = [member.http_address for member in self._members.values()]
        reports = [await _http_call(address, ShowTransfers()) for address in addresses]
        return all(one.plan is None and one.ring_version == reports[0].ring_version for one in reports)


def _is_running(parent: int, is_wrapped: bool) -> bool:
    """True if the program still runs. If `quorate` is a wrapper script, the program is not this process's parent."""
    if not is_wrapped:
        return os.getppid() == parent  # Unlike a signal, this also notices a parent that is a zombie.
    try:
        os.kill(parent, 0)
    except OSError:
        return False
    return True


async def _http_call[R](address: str, call: AdminCall[R]) -> R:
    assert call.route is not None, "the call has a route"
    return call.read_reply(await _http_get(address, call.route.path))


async def _http_get(address: str, path: str) -> bytes:
    """Return the body. Raises `PermissionError` for status 401, and `OSError` or `ValueError` for other failures."""
    reader, writer = await asyncio.open_connection(*split_address(address))
    with closing(writer):
        writer.write(f"GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    status = int(head.partition(b" ")[2][:3])
    if status != 200:
        raise (PermissionError if status == 401 else OSError)(f"GET {path} returned HTTP status {status}")
    return body


def erase_nodes(plan: LocalCluster) -> None:
    for member in plan.cluster.ring.members:
        erase_node(plan.data_path(member))


def _error_reply(order: Order, error: QuorateError) -> Reply:
    return Reply(order.id, error=str(error), error_type=type(error).__name__)


def _reserve_ports(ports: Iterable[int], held: ExitStack) -> bool:
    """Reserve these TCP ports against other local clusters, even while a node is down. Return False if one is taken.

    The lock is the UDP port with the same number, which is released when this process exits.
    """
    with ExitStack() as locks, suppress(OSError):
        for port in ports:
            locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((LOOPBACK, port))
        held.push(locks.pop_all())
        return True
    return False


def _create_cluster(path: Path, nodes: int, as_redis: bool, held: ExitStack) -> LocalCluster:
    if not 1 <= nodes <= NODES_MAX:
        raise CallerError(f"nodes must be between 1 and {NODES_MAX}, not {nodes}")
    for base in random.sample(BASE_PORTS, len(BASE_PORTS)):
        ports = [
            base + offset + number
            for offset in (0, HTTP_PORT_OFFSET, PEER_PORT_OFFSET)
            for number in range(1, nodes + 1)
        ]
        with ExitStack() as locks, suppress(OSError):
            if _reserve_ports(ports, locks):
                for port in ports:
                    socket.create_server((LOOPBACK, port)).close()
                held.push(locks.pop_all())
                return plan_cluster(path, nodes, base, as_redis=as_redis)
    raise StartupError(f"no ports near {BASE_PORTS.start} are free on {LOOPBACK}. Close other local clusters")


def _without_syncs(plan: LocalCluster) -> LocalCluster:
    """Give a new cluster `durability=os`. Temporary data need not survive a power failure, and syncs slow tests."""
    cluster = msgspec.structs.replace(plan.cluster, durability="os")
    write_cluster_file(plan.cluster_path, cluster)
    return msgspec.structs.replace(plan, cluster=cluster)


def _open_cluster(order: Order, held: ExitStack) -> LocalCluster:
    """Create the cluster that `order` describes, or resume the one in its folder. Closing `held` releases it."""
    path = Path(order.data or tempfile.mkdtemp(prefix="quorate-local-"))
    if not order.data:
        held.callback(shutil.rmtree, path, ignore_errors=True)
    if any(one.is_file() for one in (path, *path.parents)):
        raise CallerError(f"`data` must be a folder, but {path} or one of its parents is a file")
    known = read_cluster_file(path / "cluster.json")
    if known is None:
        plan = _create_cluster(path, 1 if order.nodes is None else order.nodes, order.as_redis, held)
        return plan if order.data else _without_syncs(plan)
    members, is_as_redis = known.ring.members, LocalCluster(path, known, created=False).is_as_redis()
    if order.nodes not in (None, len(members)) or (order.as_redis and not is_as_redis):
        has = f"nodes={len(members)}, as_redis={is_as_redis}"
        raise CallerError(f"the cluster in {path} was created with {has}. Pass the same values, or another folder")
    addresses = [address for one in members for address in (one.client_address, one.http_address, one.peer_address)]
    if not _reserve_ports([split_address(address)[1] for address in addresses], held):
        raise StartupError(
            f"the cluster in {path} is already running, or another cluster uses its ports. Close the running cluster "
            "first"
        )
    return plan_cluster(path)


@click.command("supervise", hidden=True)
@click.argument("order")
def supervise_command(order: str) -> None:
    """Run the nodes of `quorate.local()`, which starts this command."""
    try:
        first = msgspec.json.decode(order, type=Order)
    except msgspec.DecodeError:
        raise CallerError("this command is for quorate.local(). To run a cluster, use `quorate up`") from None
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # Also remove temporary data if the start is interrupted.
    set_private_umask()
    with socket.socket(fileno=os.dup(0)) as channel, ExitStack() as held:
        try:
            plan = _open_cluster(first, held)
            restrict_to_owner(plan.path)
        except QuorateError as error:
            channel.sendall(msgspec.json.encode(_error_reply(first, error)) + b"\n")
            return
        if not first.data:
            held.callback(erase_nodes, plan)
        prepare_forks()
        asyncio.run(AttachedCluster(plan, is_temporary=not first.data).serve(channel, first))
