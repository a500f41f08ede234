"""Runs a load in this process, or divides it among several: one Python process uses only one core.

The processes connect on their own. Each phase starts when all of them have completed the previous one, and their
results are added up. They stop on Ctrl-C, on SIGTERM, and when their parent process exits.
"""

import asyncio
import multiprocessing
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from ssl import SSLContext
from typing import Any, Final, NamedTuple

import uvloop

from quorate._platform import start_method
from quorate._process import start_child
from quorate.base.errors import QuorateError
from quorate.client.asynchronous import connect
from quorate.dynamo.ring.buckets import BucketProperties
from quorate_testing.bench.checked import CheckedBench, Verdict
from quorate_testing.bench.load import Bench, Load
from quorate_testing.bench.recorded import PhaseRecorder
from quorate_testing.bench.ycsb import NOT_APPLICABLE, NotApplicable, YcsbBench

LOAD: Final = "load"
"""Name of the phase that writes every key once."""
CHECK_PHASE: Final = "check"
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
Result = PhaseRecorder | Verdict | NotApplicable


class Cluster(NamedTuple):
    """The addresses and settings of the cluster under load."""

    node: str
    password: str | None
    timeout_ms: float
    bucket: bytes
    tls: SSLContext | None = None


class ProcessLost(QuorateError):
    """A load-generating process has ended unexpectedly."""


def bucket_properties(cluster: Cluster, conflicts: str | None) -> dict[str, Any]:
    """Set the bucket's `conflicts` if it is given, and return the bucket's properties."""

    async def ask() -> dict[str, Any]:
        async with connect(cluster.node, cluster.password, cluster.timeout_ms, ssl=cluster.tls) as client:
            bucket = client.bucket(cluster.bucket)
            found = await bucket.properties()
            return found if conflicts in (None, found["conflicts"]) else await bucket.configure(conflicts=conflicts)

    return {name: value for name, value in uvloop.run(ask()).items() if name in BucketProperties.__struct_fields__}


def run_phases(cluster: Cluster, load: Load, processes: int, phases: list[str], show: Callable[[Any], None]) -> None:
    """Run the phases in order, and call `show` with their results.

    `LOAD` writes the keys, and has a result only for YCSB. If `CHECK_PHASE` is among the phases, all reads are checked.
    Raises the `QuorateError` that ends the load.
    """
    checked = CHECK_PHASE in phases
    if processes == 1:
        uvloop.run(_run_phases(cluster, load, checked, phases, lambda result: None if result is None else show(result)))
        return
    members = [_LoadProcess(cluster, load.share(number, processes), checked) for number in range(processes)]

    def stop(*_: object) -> None:
        for member in members:
            member.process.terminate()

    before = [signal.signal(number, stop) for number in STOP_SIGNALS]
    try:
        for phase in phases:
            for member in members:
                member.begin(phase)
            results = [result for member in members if (result := member.result()) is not None]
            for result in results[1:]:
                results[0].add(result)
            if results:
                show(results[0])
    finally:
        stop()
        for member in members:
            member.pipe.close()
        for member in members:
            member.process.join()
        for number, handler in zip(STOP_SIGNALS, before, strict=True):
            signal.signal(number, handler)


class _LoadProcess:
    """One of the processes that generate the load."""

    def __init__(self, cluster: Cluster, load: Load, checked: bool) -> None:
        # An SSLContext cannot be pickled, so with TLS the process must be forked.
        context: Any = multiprocessing.get_context(start_method() if cluster.tls is None else "fork")
        self.pipe, theirs = context.Pipe()
        self.process = context.Process(target=serve, args=(self.pipe, theirs, cluster, load, checked))
        start_child(self.process)
        theirs.close()

    def begin(self, phase: str) -> None:
        """Ask the process to run `phase`."""
        with suppress(ProcessLost):  # `result` raises the error that ended the process.
            send(self.pipe, phase)

    def result(self) -> Any:
        """Return the result of the current phase, or raise the error that ended it."""
        result = receive(self.pipe)
        if isinstance(result, QuorateError):
            raise result
        return result


def send(pipe: Connection, message: object) -> None:
    """Send a message to another process. Raises `ProcessLost` if that process has ended."""
    try:
        pipe.send(message)
    except ConnectionError:
        raise _process_lost_error() from None


def receive(pipe: Connection) -> Any:
    """Wait for a message from another process. Raises `ProcessLost` if that process has ended."""
    try:
        return pipe.recv()
    except EOFError, OSError:  # A process that dies in the midst of a message, or with one unread, causes an OSError.
        raise _process_lost_error() from None


def _process_lost_error() -> ProcessLost:
    return ProcessLost("a process of the load ended unexpectedly; see the messages above")


def serve(other_end: Connection, pipe: Connection, cluster: Cluster, load: Load, checked: bool) -> None:
    """Run each phase whose name arrives on the pipe, until the pipe is closed."""
    other_end.close()  # Otherwise the pipe stays open when the parent closes its end.
    with suppress(ProcessLost, KeyboardInterrupt):
        try:
            uvloop.run(_run_phases(cluster, load, checked, iter(partial(receive, pipe), None), partial(send, pipe)))
        except QuorateError as error:
            send(pipe, error)


async def _run_phases(
    cluster: Cluster,
    load: Load,
    checked: bool,
    phases: Iterable[str],
    done: Callable[[Result | None], None],
) -> None:
    async with connect(cluster.node, cluster.password, cluster.timeout_ms, ssl=cluster.tls) as client:
        bench = (CheckedBench if checked else YcsbBench if load.ycsb else Bench)(client.bucket(cluster.bucket), load)
        loop = asyncio.get_running_loop()
        for number in STOP_SIGNALS:
            loop.add_signal_handler(number, bench.stop)
        if (first := multiprocessing.parent_process()) is not None:
            loop.add_reader(first.sentinel, bench.stop)
        try:
            for phase in phases:
                if phase == LOAD:
                    done(await bench.preload())
                elif phase in NOT_APPLICABLE:
                    done(NotApplicable(phase, NOT_APPLICABLE[phase]))
                elif isinstance(bench, CheckedBench) and phase == CHECK_PHASE:
                    done(await bench.verify())
                else:
                    done(await bench.measure(phase))
        finally:
            for number in STOP_SIGNALS:
                loop.remove_signal_handler(number)  # uvloop does not remove its signal handlers when it closes.
