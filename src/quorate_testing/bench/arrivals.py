"""Schedules the operations of a benchmark: in a closed loop, or at a fixed rate.

In a *closed loop*, each worker waits for an answer before it sends its next request. This finds the maximum
throughput. It hides stalls: while the cluster does not answer, no requests are sent that could be slow.

In an *open loop*, operations are due on a fixed schedule, however long the earlier ones take. Latency counts from when
an operation was due, even if the load generator itself was late (no coordinated omission). Operations beyond
`IN_FLIGHT_MAX` are not sent, and fail as `NotSent`.

Every `ARRIVAL_TICK_S`, the open loop starts the operations that are due, so it adds up to one tick to each latency. The
event loop has no finer timers, and busy waiting would take a core from nodes on the same machine.

Rejected: random (Poisson) arrivals. They are more realistic, but make short runs harder to compare.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.base.errors import QuorateError
from quorate_testing.bench.recorded import PhaseRecorder

IN_FLIGHT_MAX: Final = 16_384
ARRIVAL_TICK_S: Final = 0.001

Operation = tuple[str, Callable[[], Awaitable[None]]]
"""An operation's kind, such as "put" or "get", and a function that runs it once."""


async def closed_loop(
    next_operation: Callable[[], Operation],
    workers: int,
    seconds: float,
    to: PhaseRecorder,
    stopped: Callable[[], bool],
) -> None:
    """Run `workers` for `seconds`, or until `stopped()`."""
    began = time.perf_counter()
    end = began + seconds

    async def worker() -> None:
        while (sent := time.perf_counter()) < end and not stopped():
            kind, operation = next_operation()
            try:
                await operation()
            except QuorateError as error:
                to.failed(sent - began, kind, type(error).__name__)
                # Pause, because retrying immediate refusals in a busy loop would take CPU time from the cluster.
                await asyncio.sleep(0.01)
            else:
                to.succeeded(sent - began, kind, time.perf_counter() - sent)

    await asyncio.gather(*(worker() for _ in range(workers)))
    to.seconds = time.perf_counter() - began


async def open_loop(
    next_operation: Callable[[], Operation], rate: float, seconds: float, to: PhaseRecorder, stopped: Callable[[], bool]
) -> None:
    """Start `rate` operations per second for `seconds`, or until `stopped()`, and wait for them to finish."""
    began = time.perf_counter()
    running: set[asyncio.Task[None]] = set()

    async def one(kind: str, operation: Callable[[], Awaitable[None]], due_s: float) -> None:
        try:
            await operation()
        except QuorateError as error:
            to.failed(due_s, kind, type(error).__name__)
        else:
            to.succeeded(due_s, kind, time.perf_counter() - began - due_s)

    total = int(rate * seconds)
    started = 0
    while started < total and not stopped():
        due = min(total, math.floor((time.perf_counter() - began) * rate) + 1)
        for number in range(started, due):
            kind, operation = next_operation()
            if len(running) >= IN_FLIGHT_MAX:
                to.failed(number / rate, kind, "NotSent")
                continue
            task = asyncio.create_task(one(kind, operation, number / rate))
            running.add(task)
            task.add_done_callback(running.discard)
        started = max(started, due)
        await asyncio.sleep(max(ARRIVAL_TICK_S, started / rate - (time.perf_counter() - began)))
    to.seconds = time.perf_counter() - began
    await asyncio.gather(*running)
    if not stopped():
        to.seconds = max(seconds, time.perf_counter() - began)
