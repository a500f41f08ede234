"""Judges a host's workers by their heartbeats and exits. It does no IO.

Time is counted in the supervisor's ticks, one a second. So if the whole machine is paused, no worker seems to hang.

A host becomes ready once all its workers have been ready, which paces a rolling restart. It stays ready through a
single crash: a load balancer would otherwise disconnect the clients of all other workers. But one worker's faulty
disk makes it unready: the others share that disk, and notice nothing while they are idle.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from quorate.base import limits
from quorate.server.host.channel import Heartbeat, HostHealth


@dataclass
class WorkerHealth:
    """The state of one worker, across the restarts of its process."""

    name: str
    is_joining: bool = False
    """True from when the worker needs `quorate join` until it is first ready. The host does not wait for it."""
    is_spare: bool = False
    """True if the worker joins without a command, when another host dies."""
    heartbeat: Heartbeat | None = None
    """The latest heartbeat, or None while the worker does not serve."""
    was_ready: bool = False
    exits: int = 0
    recent_exits: int = 0
    """The exits since the worker last served for `WORKER_STABLE_S`."""
    _silent_s: int = 0
    _serving_s: int = 0
    _unready_s: int = 0

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        self.heartbeat = heartbeat
        self._silent_s = 0
        if not heartbeat.lacking:
            self.was_ready = True
            self.is_joining = False
            self._unready_s = 0

    def on_stopping(self) -> None:
        self.heartbeat = None
        self._silent_s = 0
        self._serving_s = 0

    def on_exit(self) -> float:
        """Record that the process has ended, and return the seconds to wait before its restart: 0.5, 1, 2, 4, …"""
        self.on_stopping()
        self.exits += 1
        self.recent_exits += 1
        return float(min(2**self.recent_exits, 4 * limits.WORKER_RESTART_DELAY_MAX_S) / 4)

    def tick(self, is_stalled: bool) -> None:
        """Count one second. `is_stalled` is true if the process exists, and has used no processor time in it.

        Opening or rebuilding a store can block heartbeats for minutes, so processor time then shows progress instead.
        """
        self._silent_s = self._silent_s + 1 if self.is_serving or is_stalled else 0
        if not self.is_ready:
            self._unready_s += 1
        if self.is_responsive:
            self._serving_s += 1
        if self._serving_s >= limits.WORKER_STABLE_S:
            self.recent_exits = 0

    @property
    def is_serving(self) -> bool:
        return self.heartbeat is not None

    @property
    def is_responsive(self) -> bool:
        return self.is_serving and self._silent_s < limits.WORKER_SILENT_S

    @property
    def is_ready(self) -> bool:
        return not self.unready_reason()

    @property
    def is_last_resort(self) -> bool:
        return self.is_responsive and self.heartbeat is not None and self.heartbeat.is_last_resort

    @property
    def is_hung(self) -> bool:
        return self._silent_s >= (limits.WORKER_HUNG_S if self.is_serving else limits.WORKER_STALLED_S)

    @property
    def has_faulty_disk(self) -> bool:
        return self.heartbeat is not None and self.heartbeat.has_faulty_disk

    @property
    def keeps_exiting(self) -> bool:
        return self.recent_exits >= limits.WORKER_FAILING_EXITS

    @property
    def is_needed(self) -> bool:
        """True if the host's readiness depends on this worker, because it is neither joining nor leaving."""
        return not self.is_joining and not (self.heartbeat is not None and self.heartbeat.has_left)

    def unready_reason(self) -> str:
        """The reason why the worker should get no clients; empty if it is ready."""
        if self.heartbeat is None and self.is_joining and self.is_spare:
            return "waiting as a spare; see `quorate auto-replace`"
        if self.heartbeat is None:
            return "waiting for `quorate join`" if self.is_joining else "starting, or waiting for its cluster"
        return self.heartbeat.lacking if self.is_responsive else "not responding"

    def fault(self) -> str:
        """Describe a lasting failure of this worker. Empty if there is none."""
        if self.keeps_exiting:
            return f"{self.name} has exited {self.recent_exits} times in a row. See the host's log"
        if self.was_ready and self.is_needed and self._unready_s >= limits.WORKER_UNREADY_S:
            return f"{self.name}: {self.unready_reason()}"
        return ""


def judge_host(workers: Sequence[WorkerHealth]) -> HostHealth:
    needed = [worker for worker in workers if worker.is_needed]
    awaited = [worker for worker in needed if not worker.was_ready and not worker.keeps_exiting]
    if not any(worker.is_ready for worker in workers):
        awaited = list(workers)
    stuck = next((worker for worker in needed if worker.has_faulty_disk), None)
    unusable = "" if stuck is None else f"{stuck.name}: {stuck.unready_reason()}"
    unready = unusable if workers else "this host has no workers"
    if awaited:
        first = awaited[0]
        cause = first.fault() or f"{first.name}: {first.unready_reason()}"
        unready = f"waiting for {len(awaited)} of {len(workers)} workers. {cause}"
    return HostHealth(unready, "; ".join(fault for worker in needed if (fault := worker.fault())), unusable)


def choose_receivers(workers: Iterable[WorkerHealth]) -> list[WorkerHealth]:
    """Return the workers that should get new connections: the healthiest of those that serve."""
    serving = [worker for worker in workers if worker.is_serving]
    return (
        [worker for worker in serving if worker.is_ready]
        or [worker for worker in serving if worker.is_last_resort]
        or [worker for worker in serving if worker.is_responsive]
        or serving
    )
