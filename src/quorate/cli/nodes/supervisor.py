"""Supervises several node processes on this machine, for `quorate up` and `quorate start --workers`.

The supervisor starts the nodes, relays their output, and stops them. It holds no data.

- Each node has its own process group, so Ctrl-C reaches only the supervisor, which stops the nodes in order.
- Each node watches its stdin, a pipe from the supervisor, and ends when the supervisor ends.
- `quorate up` does not restart a node that ends, so that developers can try failures. It reports how the node ended
  and how to start it again. `host_supervisor` adds restarts.
"""

import asyncio
import json
import os
import shutil
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, cast

import click
import msgspec

from quorate.base.errors import StartupError
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.nodes.forked_node import ForkedNode
from quorate.interface.local_control import (
    ACTIONS,
    ALLOWED_ACTIONS_BY_STATE,
    LocalAction,
    LocalNode,
    LocalNodes,
    LocalRefusal,
    LocalRequest,
    LocalState,
)
from quorate.server.directory.data_directory import REUSE_ADVICE, erase_node, read_retirement
from quorate.server.runtime.output import RETRY_S, STDERR, STDOUT, LineWriter
from quorate.server.runtime.stopping import watch_terminal

STOP_TIMEOUT_S = 28.0
"""How long a node has to stop before it is killed. It may drain its clients for 24 s, and then closes its store."""
LINE_BYTES_MAX = 1024 * 1024
_PREFIX_COLOURS = ("cyan", "magenta", "green", "yellow", "blue", "bright_cyan", "bright_magenta", "bright_green")
PROGRAM = "quorate"
KILL_TIMEOUT_S = 5.0
"""How long to wait for a killed process to exit."""


class NodeSpec(msgspec.Struct, frozen=True):
    """How to start one node's process."""

    name: str
    command: list[str]
    """The command line that starts the node's process."""
    data_path: Path
    restart_command: str = ""
    """The shell command that the user can run to restart the node."""
    descriptors: tuple[int, ...] = ()
    """The file descriptors that the process inherits."""


class Child:
    """A node's process, and its state as the supervisor sees it."""

    def __init__(self, spec: NodeSpec, process: asyncio.subprocess.Process | ForkedNode, prefix: str) -> None:
        self.spec = spec
        self.process = process
        self.prefix = prefix
        self.ready = False
        self.listen: dict[str, str] = {}
        """The address of each of the node's ports (`client`, `http`, `peer`), once it is ready."""
        self.join_address = ""
        """While the node is waiting to join, the client address of a member that can accept it."""
        self.peers: set[str] = set()
        self.has_left = False
        """True if the node found at its start that it is no longer a member."""
        self.withholds = False
        """True if the node was removed, and has handed over all that it may. Its directory is not retired."""
        self.ended = asyncio.Event()
        self.paused = False
        self.cut = False
        """True while the node is cut off from its peers on request."""
        self.killed = False
        """True if the process was killed on request."""

    def send_signal(self, number: int) -> None:
        with suppress(ProcessLookupError):  # The process has ended, and its last output is still being read.
            self.process.send_signal(number)


@dataclass(repr=False)
class Supervisor:
    """Starts `specs`, relays their output, and stops them.

    `announce` is called when all running nodes are connected to each other, and `announce_waiting` when all have
    started and some are waiting to join. Both print for people; programs read the events.
    """

    specs: Sequence[NodeSpec]
    what: str
    """The word for one process in messages: "node" or "worker"."""
    environment: Mapping[str, str]
    announce: Callable[[list[Child]], None]
    announce_waiting: Callable[[list[Child]], None] = lambda children: None
    as_events: bool = True
    """If true, events are printed on stdout as JSON lines for programs."""
    log_format: str = "text"
    """The format of log lines on stderr: `text`, prefixed with the node's name, or `json`."""
    controlled: bool = False
    """If true, clients can pause, kill and start nodes by sending a request to any node, which forwards it here."""
    new_node: Callable[[str], NodeSpec] | None = None
    """Prepares a node that a client adds, or raises `StartupError`. None if no node can be added."""

    def __post_init__(self) -> None:
        self._children: dict[str, Child] = {}
        self._changed = asyncio.Event()
        self._stop_requests = 0
        self._group: asyncio.TaskGroup
        self._control = FaultControl(
            self._children, self._start_on_request, lambda text: self._print_notice(text, "yellow"), self.new_node
        )

    async def run(self) -> int:
        """Run the nodes, and return the exit code. It is 0 if they ran until they were stopped, or if all have left
        their cluster."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._on_stop_signal)
        terminal_closed = watch_terminal()
        loop.add_signal_handler(signal.SIGHUP, lambda: self._on_hangup(terminal_closed()))
        async with asyncio.TaskGroup() as self._group:
            await self._start_all()
            announced = False
            announced_waiting: list[Child] = []
            while not self._stop_requests and self._has_nodes():
                await self._changed.wait()
                self._changed.clear()
                if not announced and self._is_ready():
                    announced = True
                    self._print_event(
                        "ready", nodes={child.spec.name: child.listen["client"] for child in self._running_children()}
                    )
                    self.announce(self._running_children())
                if any(child not in announced_waiting for child in self._nodes_waiting_to_join()):
                    announced_waiting = self._nodes_waiting_to_join()
                    self.announce_waiting(announced_waiting)
            return await self._stop_nodes()

    async def _start_all(self) -> None:
        for spec in self.nodes_to_start():
            await self._start(spec)

    def _has_nodes(self) -> bool:
        """True while any node runs, or will run again."""
        return bool(self._running_children())

    def nodes_to_start(self) -> list[NodeSpec]:
        """Return the nodes that have not left the cluster, and report those that have."""
        staying = []
        for spec in self.specs:
            retired = read_retirement(spec.data_path)
            if retired is None:
                staying.append(spec)
            else:
                self._print_event("retired", name=spec.name, reason=retired.reason)
                self._print_notice(f"{spec.name} {retired.reason} ({retired.at}) and is not started.", "yellow")
        if not staying:
            self._print_notice(f"{REUSE_ADVICE}.", "yellow")
        return staying

    def _running_children(self) -> list[Child]:
        return [child for child in self._children.values() if not child.ended.is_set()]

    def _is_ready(self) -> bool:
        """True if the cluster can be announced."""
        return self._are_all_connected()

    def _are_all_connected(self) -> bool:
        """True if every running node is ready, and connected to all other running nodes."""
        living = self._running_children()
        names = {child.spec.name for child in living}
        return bool(living) and all(child.ready and names <= child.peers | {child.spec.name} for child in living)

    def _nodes_waiting_to_join(self) -> list[Child]:
        """Return the nodes that are waiting to join, or an empty list while any node is still starting."""
        living = self._running_children()
        if not all(child.ready or child.join_address for child in living):
            return []
        return [child for child in living if not child.ready]

    async def _start(self, spec: NodeSpec) -> None:
        process = await self._spawn([*spec.command, *(["--supervised"] if self.controlled else [])], spec.descriptors)
        child = self._children[spec.name] = Child(spec, process, self._log_prefix(spec))
        self._group.create_task(self._relay_output(child))

    async def _spawn(self, command: list[str], descriptors: tuple[int, ...]) -> asyncio.subprocess.Process | ForkedNode:
        return await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            limit=LINE_BYTES_MAX,
            process_group=0,
            pass_fds=descriptors,
            env=self.environment,
        )

    def _log_prefix(self, spec: NodeSpec) -> str:
        if self.log_format == "json":
            return ""
        colour = _PREFIX_COLOURS[[*self._children, spec.name].index(spec.name) % len(_PREFIX_COLOURS)]
        return (click.style(f"{spec.name} │", fg=colour) if _uses_colour() else f"{spec.name} │") + " "

    async def _start_on_request(self, spec: NodeSpec) -> None:
        if not self._stop_requests:
            await self._start(spec)

    async def _relay_output(self, child: Child) -> None:
        """Relay a node's output until it ends."""
        assert child.process.stdout is not None
        assert child.process.stderr is not None
        await asyncio.gather(self._read_events(child, child.process.stdout), _copy_log(child, child.process.stderr))
        code = await child.process.wait()
        child.ended.set()
        self._changed.set()
        if self._stop_requests == 0:
            self._report_end(child, code)
        else:
            self._print_event("exited", name=child.spec.name, exit_code=code)

    async def _read_events(self, child: Child, stream: asyncio.StreamReader) -> None:
        async for line in _read_lines(stream):
            try:
                event: dict[str, Any] = json.loads(line)
            except ValueError:
                continue
            match event.pop("event", None):
                case "ready":
                    child.ready = True
                    child.has_left = event.get("has_left", False)
                    child.listen = {what: event[what] for what in ("client", "http", "peer")}
                    self._print_event("node", **event)
                case "waiting":
                    child.join_address = event["member"]
                    self._print_event("waiting", **event)
                case "control":
                    self._group.create_task(self._control.answer(child, event))
                case "withheld":
                    child.withholds = True
                case "peers":
                    child.peers = set(event["connected"])
            self._changed.set()

    def _report_end(self, child: Child, code: int) -> None:
        name = child.spec.name
        self._print_event("exited", name=name, exit_code=code)
        retired = read_retirement(child.spec.data_path)
        if retired is not None:
            self._print_notice(
                f"{name} {retired.reason} and has stopped for good; its directory may be removed.", "yellow"
            )
            return
        if not child.ready and not child.join_address:
            self._print_notice(f"{name} did not start ({describe_exit(code)}); see its error above.", "red")
            return
        if child.killed:
            self._print_notice(f"{name} ended ({describe_exit(code)}), as requested.", "yellow")
            return
        left = ", ".join(other.spec.name for other in self._running_children()) or f"no {self.what}"
        self._print_notice(f"{name} ended ({describe_exit(code)}) and is not restarted; {left} still running.", "red")
        self._print_notice(f"Bring it back with: {child.spec.restart_command}", "red")

    def _on_stop_signal(self) -> None:
        self._stop_requests += 1
        self._changed.set()
        if self._stop_requests == 2:
            self._print_notice(f"Killing the {self.what}s. Nothing that was acknowledged is lost.", "red")
            self._kill_all()

    def _on_hangup(self, terminal_closed: bool) -> None:
        if terminal_closed:
            self._on_stop_signal()
            return
        for child in self._running_children():
            if child.ready or child.join_address:  # Skip a node that is still starting, because SIGHUP would end it.
                child.send_signal(signal.SIGHUP)

    async def _stop_nodes(self) -> int:
        """Stop the nodes that are still running, and return the exit code."""
        if not self._stop_requests:
            left_cluster = [
                one for one in self._children.values() if one.withholds or read_retirement(one.spec.data_path)
            ]
            if self._children and len(left_cluster) == len(self._children):
                return OK
            had_started = any(child.ready for child in self._children.values())
            self._print_notice(f"No {self.what} {'is left' if had_started else 'has started'}.", "red")
            return ERROR
        self._print_notice(f"Stopping the {self.what}s; Ctrl-C again kills them.", "yellow")
        for child in self._running_children():
            child.send_signal(signal.SIGTERM)
            if child.paused:
                child.process.send_signal(signal.SIGCONT)
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                while self._running_children():
                    await self._changed.wait()
                    self._changed.clear()
        except TimeoutError:
            late = ", ".join(child.spec.name for child in self._running_children())
            self._print_notice(f"{late} did not stop within {STOP_TIMEOUT_S:.0f} s and is killed.", "red")
            self._kill_all()
        for child in list(self._children.values()):
            await child.process.wait()
        failed = [child for child in self._children.values() if child.process.returncode]
        for child in failed:
            self._print_notice(f"{child.spec.name}: {describe_exit(child.process.returncode or 0)}", "red")
        if not failed:
            self._print_notice("Stopped cleanly.", "green")
        self._print_event("stopped", clean=not failed)
        return OK

    def _kill_all(self) -> None:
        for child in self._running_children():
            child.send_signal(signal.SIGKILL)

    def _print_notice(self, text: str, colour: str) -> None:
        if self.log_format == "json":
            moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            level = "error" if colour == "red" else "info"
            text = json.dumps({"time": moment, "level": level, "logger": "quorate.cli.supervisor", "message": text})
        elif _uses_colour():
            text = click.style(text, fg=colour)
        _write_without_blocking(STDERR, text)

    def _print_event(self, event: str, **fields: Any) -> None:
        if self.as_events:
            _write_without_blocking(STDOUT, json.dumps({"event": event, **fields}))


_writer_for = cache(LineWriter)


def _write_without_blocking(descriptor: int, text: str) -> None:
    """Write `text` without blocking, so that a paused terminal or a full pipe cannot stall the supervisor."""
    _writer_for(descriptor).write(text.encode(errors="backslashreplace"))


def describe_exit(code: int) -> str:
    """Describe a process's exit status in words."""
    if code < 0:
        try:
            return f"killed by {signal.Signals(-code).name}"
        except ValueError:
            return f"killed by signal {-code}"
    return f"exit code {code}"


async def _copy_log(child: Child, stream: asyncio.StreamReader) -> None:
    """While the output is blocked, leave the lines to the node, which counts any that it drops in its metrics."""
    writer = _writer_for(STDERR)
    async for line in _read_lines(stream):
        _write_without_blocking(STDERR, child.prefix + line.decode(errors="replace").rstrip())
        while writer.has_backlog and child.process.returncode is None:
            await asyncio.sleep(RETRY_S)
            writer.flush()


async def _read_lines(stream: asyncio.StreamReader) -> Any:
    """Yield the lines of `stream`. A line over the stream's limit is dropped, wholly or in part."""
    while True:
        try:
            line = await stream.readline()
        except ValueError:
            continue
        if not line:
            return
        yield line


def _uses_colour() -> bool:
    return sys.stderr.isatty() and "NO_COLOR" not in os.environ


def program_name() -> str:
    """Return `quorate` if the shell would find this program by that name, or else the path by which it was started.

    Messages contain commands to copy, and `make run` starts a program that is not on the PATH.
    """
    started_as = Path(sys.argv[0])
    if started_as.name != PROGRAM or not started_as.is_file():
        return PROGRAM  # The program was started as a module or by a test, so it has no path of its own.
    found = shutil.which(PROGRAM)
    if found is not None and Path(found).samefile(started_as):
        return PROGRAM
    try:
        near = os.path.relpath(started_as)
    except ValueError:
        return str(started_as)
    return str(started_as) if near.startswith("..") else near


@dataclass
class FaultControl:
    """Injects the faults that clients request through a node of `quorate up` (`interface.local_control`).

    `start` starts a node's process, and `print_notice` prints a line. A node cuts its own connections, because doing
    so from outside would need special privileges.
    """

    children: dict[str, Child]
    start: Callable[[NodeSpec], Awaitable[None]]
    print_notice: Callable[[str], None]
    new_node: Callable[[str], NodeSpec] | None = None
    _one_action: asyncio.Lock = field(default_factory=asyncio.Lock)
    _requests: dict[str, LocalRequest] = field(default_factory=dict)

    async def answer(self, asker: Child, question: dict[str, Any]) -> None:
        """Apply the action in `question`, if any. Reply to `asker` with the nodes' states, or with a refusal."""
        name, action = question.get("node"), question.get("action")
        # A mere question waits too. Halfway through a wipe or a start, the node would seem to have ended by itself.
        async with self._one_action:
            if name is None and action is None:
                result: LocalNodes | LocalRefusal = self.nodes()
            else:
                result = await self._apply_action(str(name), str(action))
        what = "refusal" if isinstance(result, LocalRefusal) else "answer"
        send_to_child(asker, {"id": question.get("id"), what: result})

    def nodes(self) -> LocalNodes:
        """List the nodes, except those that have left the cluster."""
        states = {name: state_of(child) for name, child in self.children.items()}
        return LocalNodes(
            [
                LocalNode(name, state, self._requests.get(name))
                for name, state in states.items()
                if state != "ended" or read_retirement(self.children[name].spec.data_path) is None
            ]
        )

    def _record_request(self, name: str, action: LocalAction) -> None:
        self._requests[name] = LocalRequest(action, time.time_ns() // 1_000_000)
        self.print_notice(f"{name}: {action}, as requested over HTTP.")

    async def _add_node(self, name: str) -> LocalNodes | LocalRefusal:
        if self.new_node is None:
            return LocalRefusal("refused", "only `quorate up` can add a node")
        if any(node.name == name for node in self.nodes().nodes):
            return LocalRefusal("refused", f"{name} already exists. Choose another name")
        try:
            spec = self.new_node(name)
        except StartupError as error:
            return LocalRefusal("refused", str(error))
        self._record_request(name, "add")
        await self.start(spec)
        return self.nodes()

    async def _apply_action(self, name: str, action: str) -> LocalNodes | LocalRefusal:
        if action == "add":
            return await self._add_node(name)
        child = self.children.get(name)
        if child is None or action not in ACTIONS:
            known = ", ".join(self.children)
            return LocalRefusal("unknown", f"no node named '{name[:64]}' runs here. Nodes: {known}")
        state = state_of(child)
        if action not in ALLOWED_ACTIONS_BY_STATE[state]:
            possible = ", ".join(ALLOWED_ACTIONS_BY_STATE[state])
            return LocalRefusal("refused", f"{name} is {state}, so {action} does not apply. These do: {possible}")
        was_just_added = name in self._requests and self._requests[name].action == "add"
        self._record_request(name, cast(LocalAction, action))
        match action:
            case "pause":
                child.process.send_signal(signal.SIGSTOP)
                child.paused = True
            case "resume":
                child.process.send_signal(signal.SIGCONT)
                child.paused = False
            case "kill" | "wipe":
                child.killed = True
                child.process.kill()
                try:
                    await asyncio.wait_for(child.ended.wait(), KILL_TIMEOUT_S)
                except TimeoutError:
                    return LocalRefusal(
                        "unavailable", f"{name} was killed but is still running; see the output of `quorate up`"
                    )
                if action == "wipe":
                    erase_node(child.spec.data_path)
                    await self.start(child.spec)
                elif was_just_added and not (child.spec.data_path / "identity.json").exists():
                    del self.children[name]  # It never joined, so the cluster does not miss it.
            case "start":
                await self.start(child.spec)
            case "cut" | "heal":
                send_to_child(child, {"do": action})
                child.cut = action == "cut"
        return self.nodes()


def state_of(child: Child) -> LocalState:
    if child.ended.is_set():
        return "ended"
    if child.paused:
        return "paused"
    if not child.ready:
        return "starting"
    return "cut" if child.cut else "running"


def send_to_child(child: Child, document: dict[str, Any]) -> None:
    """Send a command or a reply to the child's stdin, where `server.runtime.supervision` reads it."""
    stdin = child.process.stdin
    if stdin is not None and not child.ended.is_set() and not stdin.is_closing():
        stdin.write(msgspec.json.encode(document) + b"\n")
