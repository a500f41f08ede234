"""Starts, signals and watches real node processes, for tests, trials and benchmarks.

An attached node prints one JSON event a line (`ready`, `peers`, `stopped`), and exits when its stdin ends. Callers wait
for those events, never for a fixed time. Every wait has a timeout, whose error shows the end of the node's log.
"""

import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence, Set
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol

from quorate.base.errors import QuorateError
from quorate.base.members import Member

WAIT_S: Final = 60.0
"""The default time limit for a node to reach an expected state, or to exit."""
LOG_SHOWN_CHARACTERS: Final = 3_000
UNREAD_EVENTS_MAX: Final = 10_000

Event = dict[str, Any]


class LaunchError(QuorateError):
    """A node did not start, reach an expected state, or exit."""


class Child(Protocol):
    """The part of `subprocess.Popen` that is needed here. Tests fork their nodes instead, which is faster."""

    @property
    def pid(self) -> int: ...

    def poll(self) -> int | None: ...

    def wait(self, timeout: float) -> int: ...

    def send_signal(self, number: int, /) -> None: ...


class NodeProcess:
    """A command that prints events. It can be started again after it has ended.

    With `own_session`, Ctrl-C does not reach it.
    """

    def __init__(
        self,
        command: Sequence[str],
        log_path: Path,
        environment: Mapping[str, str] = os.environ,
        wait_s: float = WAIT_S,
        own_session: bool = False,
    ) -> None:
        self.command = list(command)
        self.log_path = log_path
        self.latest: dict[str, Event] = {}
        """The last event of each name since the start."""
        self.pids: dict[str, int] = {}
        """The process id of each node that this process supervises, as `quorate up` and `--workers` do."""
        self._environment = environment
        self._wait_s = wait_s
        self._own_session = own_session
        self._child: Child | None = None
        self._stdin: BinaryIO | None = None
        self._unread: deque[Event] = deque(maxlen=UNREAD_EVENTS_MAX)
        self._output_ended = True
        self._changed = threading.Condition()

    @property
    def running(self) -> bool:
        return self._child is not None and self._child.poll() is None

    @property
    def pid(self) -> int:
        assert self._child is not None, "it was never started"
        return self._child.pid

    def start(self) -> None:
        """Start the process; `wait_ready` waits until it serves."""
        assert not self.running, "it runs already"
        self.close()
        self.latest.clear()
        self._unread.clear()
        stdin, self._stdin = _pipe()
        events, stdout = _pipe()
        with self.log_path.open("ab") as log, stdin, stdout:
            self._child = self._spawn(stdin.fileno(), stdout.fileno(), log.fileno())
        self._output_ended = False
        threading.Thread(target=self._read, args=(events,), daemon=True).start()

    def wait_for(self, name: str, check: Callable[[Event], bool] = lambda event: True) -> Event:
        """Return the next event of this name that passes `check`, and discard the events before it."""
        while True:
            self.wait_until(lambda: self._unread, f"the event '{name}'")
            event = self._unread.popleft()
            if event["event"] == name and check(event):
                return event

    def wait_ready(self) -> None:
        self.wait_until(lambda: "ready" in self.latest, "the event 'ready'")

    def wait_connected(self, names: Set[str]) -> None:
        """Wait until the node serves and is connected with these peers."""
        self.wait_until(
            lambda: names <= set(self.latest.get("peers", {}).get("connected", ())),
            f"connections with {', '.join(sorted(names))}",
        )

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Test `condition` after each event. Raises `LaunchError` on a timeout, or if the process ends first."""
        with self._changed:
            if not self._changed.wait_for(lambda: condition() or self._output_ended, self._wait_s):
                raise self._error(f"waited {self._wait_s:g} s for {what}")
            if condition():
                return
        raise self._error(f"exited with code {self.wait_until_gone()} before {what}")

    def wait_until_gone(self) -> int:
        """Wait until the process has exited and its events are read. Returns its exit code."""
        assert self._child is not None and self._stdin is not None
        self.cont()
        with self._changed:
            if not self._changed.wait_for(lambda: self._output_ended, self._wait_s):
                raise self._error(f"did not exit within {self._wait_s:g} s")
        code = self._child.wait(timeout=self._wait_s)
        self._stdin.close()
        return code

    def send_signal(self, number: int) -> None:
        """Raises `LaunchError` if the process has ended, so that a crash cannot pass for an injected fault."""
        if self._child is None or not self.running:
            raise self._error("does not run")
        self._child.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited."""
        self.send_signal(signal.SIGKILL)
        self.wait_until_gone()

    def terminate(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self.send_signal(signal.SIGTERM)
        return self.wait_until_gone()

    def stop(self) -> None:
        """Pause the process with SIGSTOP. Its connections stay open."""
        self.send_signal(signal.SIGSTOP)

    def cont(self) -> None:
        """Resume the process with SIGCONT, if it is paused."""
        if self._child is not None:
            self._child.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """End the process, whatever its state."""
        if self._child is not None:
            self._child.send_signal(signal.SIGKILL)
            self.wait_until_gone()

    def log(self) -> str:
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def log_tail(self) -> str:
        return self.log()[-LOG_SHOWN_CHARACTERS:]

    def _spawn(self, stdin: int, stdout: int, stderr: int) -> Child:
        return subprocess.Popen(
            self.command,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=self._environment,
            start_new_session=self._own_session,
        )

    def _read(self, events: BinaryIO) -> None:
        try:
            for line in events:
                self._on_event(json.loads(line))
        finally:
            events.close()
            with self._changed:
                self._output_ended = True
                self._changed.notify_all()

    def _on_event(self, event: Event) -> None:
        with self._changed:
            if event["event"] == "node":
                self.pids[event["name"]] = event["pid"]
            self.latest[event["event"]] = event
            self._unread.append(event)
            self._changed.notify_all()

    def _error(self, problem: str) -> LaunchError:
        return LaunchError(f"{self.log_path.stem}: {problem}\n{self.log_tail()}")


class ProcessCluster:
    """One process for each member. Nodes are numbered from 1."""

    def __init__(self, members: Sequence[Member], make_process: Callable[[Member], NodeProcess]) -> None:
        self.members = list(members)
        self._nodes = {member.number: make_process(member) for member in members}

    def node(self, number: int) -> NodeProcess:
        return self._nodes[number]

    def address(self, number: int = 1) -> str:
        """host:port for clients of node `number`."""
        return self.members[number - 1].client_address

    @property
    def addresses(self) -> list[str]:
        return [member.client_address for member in self.members]

    def launch(self, *numbers: int) -> None:
        """Start these nodes, and wait until each is ready."""
        for number in numbers:
            self.node(number).start()
        for number in numbers:
            self.node(number).wait_for("ready")

    def start(self) -> None:
        """Start every node, and wait until all are connected with each other."""
        self.launch(*self._nodes)
        self.wait_connected(*self._nodes)

    def restart(self, number: int) -> None:
        """Start a node that has ended, and wait until it is connected with all running nodes."""
        others = {member.name for member in self.members if self.node(member.number).running}
        self.launch(number)
        self.node(number).wait_connected(others)

    def wait_connected(self, *numbers: int) -> None:
        """Wait until these nodes (default: all that run) are connected with each other."""
        numbers = numbers or tuple(number for number, node in self._nodes.items() if node.running)
        for number in numbers:
            self.node(number).wait_connected({self.members[other - 1].name for other in numbers if other != number})

    def kill(self, *numbers: int) -> None:
        """Kill these nodes at once with SIGKILL. Unlike a power cut, this loses no unsynced write."""
        for number in numbers:
            self.node(number).send_signal(signal.SIGKILL)
        for number in numbers:
            self.node(number).wait_until_gone()

    def kill_all(self) -> None:
        self.kill(*self._nodes)

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()

    def logs(self) -> str:
        return "\n".join(f"--- {number}\n{node.log()}" for number, node in self._nodes.items())


def first_free_base_port(bases: range, nodes: int) -> int:
    """Return the first base whose client, HTTP and peer ports on loopback are free now, for so many nodes."""
    for base in bases:
        if all(_is_free(base + offset + node) for offset in (0, 100, 200) for node in range(1, nodes + 1)):
            return base
    raise LaunchError(f"no free ports between {bases.start} and {bases.stop}")


def _is_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def _pipe() -> tuple[BinaryIO, BinaryIO]:
    reading, writing = os.pipe()
    return os.fdopen(reading, "rb"), os.fdopen(writing, "wb")


def wait_until_gone(pid: int) -> None:
    """Wait until a process has exited. It need not be a child. Not every build of Python has pidfd_open(2)."""
    ends_s = time.monotonic() + WAIT_S
    # Z: it has ended, and its parent has not waited for it. With "l", its other threads still hold its files.
    while (state := subprocess.getoutput(f"ps -o stat= -p {pid}").strip()) and (state[0] != "Z" or "l" in state):
        if time.monotonic() > ends_s:
            raise LaunchError(f"process {pid} is still there after {WAIT_S:.0f} s")
        time.sleep(0.02)
