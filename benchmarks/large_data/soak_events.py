"""What happens once, or now and then, during `soak.py`: an outage, backups with a history, and a peak."""

import math
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.availability.peak.crowd import Crowd, build_generator
from benchmarks.availability.peak.point import Peak, measure_capacity, measure_peak
from benchmarks.availability.peak.report import say_point
from benchmarks.availability.peak.servers import Servers
from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes, check_target

OUTAGE_BEGINS: Final = 1 / 20
OUTAGE_ENDS: Final = OUTAGE_BEGINS + 1 / 12
BACKUPS_BEGIN: Final = (3 / 16, 7 / 16, 11 / 16, 15 / 16)
"""One in each quarter, so that the quarters can be compared, and none during the outage."""
PEAK_BEGINS: Final = 1 / 4
PEAK: Final = Peak(3, 1_000, 30, 10, has_patient_clients=False, kills_host=False)
PEAK_CONNECTIONS: Final = 5_000
CAPACITY_S: Final = 3


class Events:
    """A schedule, in shares of the run. Long events run on `threads`, so that the samples stay on time."""

    def __init__(self, nodes: Nodes, windows: int, folder: Path, threads: Executor) -> None:
        self._nodes = nodes
        self._windows = windows
        self._folder = folder
        self._threads = threads
        self._due: dict[int, list[Callable[[], None]]] = defaultdict(list)
        self._begun: list[Future[None]] = []
        self._has_failed = False

    def add_outage(self, numbers: list[int]) -> None:
        for number in numbers:
            self._add(OUTAGE_BEGINS, partial(self._nodes.kill, number))
            self._add(OUTAGE_ENDS, self._nodes.node(number).start)

    def add_history(self) -> None:
        back_up = partial(self._run_command, "backup", self._folder / "backups", "--history", "--keep=2")
        back_up()
        for share in BACKUPS_BEGIN:
            self._add(share, back_up)
        self._add(1, self._restore_latest_second)

    def add_peak(self) -> None:
        self._add(PEAK_BEGINS, partial(self._overload, build_generator(self._folder)))

    def begin_due(self, window: int) -> None:
        self._begun += [self._threads.submit(event) for event in self._due.pop(window, ())]

    def have_succeeded(self) -> bool:
        """Wait for the events that have begun."""
        for event in self._begun:
            event.result()
        return not self._has_failed

    def _add(self, share: float, event: Callable[[], None]) -> None:
        self._due[math.ceil(share * self._windows)].append(event)

    def _require_zero(self, what: str, measured: int) -> None:
        check_target(what, measured, "0", measured == 0)
        if measured:
            self._has_failed = True

    def _run_command(self, *words: object) -> None:
        command = [*QUORATE_COMMAND, *map(str, words), "--node", self._nodes.address()]
        self._require_zero(f"the exit code of `quorate {words[0]}`", subprocess.call(command))

    def _restore_latest_second(self) -> None:
        second = int(time.time()) - 1
        self._run_command("restore", self._folder / "backups", f"--to={second}", "--replace", "--dry-run")

    def _overload(self, generator: Path) -> None:
        numbers = [member.number for member in self._nodes.members]
        servers = Servers("quorate", "Quorate", [*map(self._nodes.address, numbers)], [*map(self._nodes.pid, numbers)])
        crowd = Crowd(generator, servers, "counters", PEAK_CONNECTIONS, user="")
        point = measure_peak(crowd, measure_capacity(crowd, CAPACITY_S), PEAK)
        say_point(point)
        self._require_zero("guarantees that the peak broke", len(point.violations))
