"""A benchmark load of puts, gets, or a mix of both, over a fixed set of keys.

Every key is written once before anything is measured, so each get finds a value. Puts have no context: they replace
the previous value, whoever wrote it.
"""

import asyncio
import math
import os
import time
from collections.abc import Callable
from random import Random, random
from typing import Any, Final, Literal, Protocol

import msgspec

from quorate._process import settle_allocator, settle_garbage_collector
from quorate.base.errors import Forbidden, QuorateError
from quorate_testing.bench.arrivals import Operation, closed_loop, open_loop
from quorate_testing.bench.distributions import DISTRIBUTIONS
from quorate_testing.bench.recorded import PhaseRecorder

PRELOAD_ATTEMPTS: Final = 20
PRELOAD_PAUSE_S: Final = 0.1


class Target(Protocol):
    """A bucket under load, such as `quorate.aio.Bucket`."""

    async def put(self, key: Any, value: Any, context: Any = ...) -> str: ...

    async def get(self, key: Any) -> Any: ...


class Load(msgspec.Struct, frozen=True):
    """The settings of a load: its keys, values, rate and duration."""

    concurrency: int = 64
    seconds: float = 10.0
    value_bytes: int = 1000
    keys: int = 20_000
    warm_up: float = 1.0
    """Seconds of unmeasured load before each phase."""
    rate: float | None = None
    """Operations per second of an open loop. None: a closed loop with `concurrency` workers."""
    windows: float | None = None
    """Length in seconds of each time window that is reported separately. None: the phase is one window."""
    reads: float = 50.0
    """Percentage of gets in the phase "mixed"."""
    distribution: Literal["uniform", "zipfian"] = "uniform"
    ycsb: bool = False
    """True if the phases are YCSB workloads."""
    fields: int = 0
    """With `ycsb`, the number of fields in each value. 0: a value is `value_bytes` unstructured bytes."""
    field_bytes: int = 100
    process: int = 0
    """This process's index, from 0. `concurrency` and `rate` are for this process; `keys` is the total for all
    processes.
    """
    processes: int = 1

    def share(self, process: int, processes: int) -> Load:
        """Return the share of the load that one of several processes runs."""
        workers = self.concurrency // processes + (process < self.concurrency % processes)
        rate = self.rate and self.rate / processes
        return msgspec.structs.replace(self, concurrency=workers, rate=rate, process=process, processes=processes)


class MissingValue(QuorateError):
    """A get found nothing under a key that was written."""


class Bench:
    """Runs `load` against `bucket`."""

    def __init__(self, bucket: Target, load: Load, key_name: Callable[[int], bytes] = b"user%012d".__mod__) -> None:
        self._bucket = bucket
        self._load = load
        self._keys = [key_name(number) for number in range(load.keys)]
        self._own_keys = self._keys[load.process :: load.processes]
        self._value = os.urandom(load.value_bytes)
        self._stopped = False
        self._set_key_chooser(self._keys)

    def stop(self) -> None:
        """End the current phase, and skip those that follow."""
        self._stopped = True

    async def preload(self) -> PhaseRecorder | None:
        """Write each of this process's keys once. Only the YCSB subclass returns measurements of this phase.

        Raises the `QuorateError` of a key that fails `PRELOAD_ATTEMPTS` times.
        """
        await self._write_own_keys()
        return None

    async def _write_own_keys(self) -> PhaseRecorder:
        keys = iter(self._own_keys)
        recorded = PhaseRecorder("load", self._load.windows or math.inf)
        began = time.perf_counter()

        async def worker() -> None:
            for key in keys:
                for attempt in range(1, PRELOAD_ATTEMPTS + 1):
                    if self._stopped:
                        return
                    sent = time.perf_counter()
                    try:
                        await self._put(key)
                        recorded.succeeded(sent - began, "insert", time.perf_counter() - sent)
                        break
                    except Forbidden:
                        raise
                    except QuorateError as error:
                        recorded.failed(sent - began, "insert", type(error).__name__)
                        if attempt == PRELOAD_ATTEMPTS:
                            raise
                        await asyncio.sleep(PRELOAD_PAUSE_S)

        await asyncio.gather(*(worker() for _ in range(self._load.concurrency)))
        recorded.seconds = time.perf_counter() - began
        return recorded

    async def measure(self, phase: str) -> PhaseRecorder | None:
        """Run a phase, such as "put", "get" or "mixed", after its warm-up. Returns None if the load was stopped."""
        if self._load.warm_up and not self._stopped:
            await self._run_phase(phase, self._load.warm_up)
        return None if self._stopped else await self._run_phase(phase, self._load.seconds)

    async def _run_phase(self, phase: str, seconds: float) -> PhaseRecorder:
        load = self._load
        # Exclude existing objects from garbage collection, whose pauses would count as latency.
        settle_garbage_collector()
        settle_allocator()
        recorded = PhaseRecorder(phase, load.windows or math.inf)
        if load.rate:
            await open_loop(self._operations(phase), load.rate, seconds, recorded, self._is_stopped)
        else:
            await closed_loop(self._operations(phase), load.concurrency, seconds, recorded, self._is_stopped)
        return recorded

    def _is_stopped(self) -> bool:
        return self._stopped

    def _operations(self, phase: str) -> Callable[[], Operation]:
        """Return a function that creates the phase's next operation."""
        gets = {"put": 0.0, "get": 1.0, "mixed": self._load.reads / 100}[phase]
        put: Operation = ("put", self._put_any)
        get: Operation = ("get", self._get_any)
        return lambda: get if random() < gets else put

    def _set_key_chooser(self, keys: list[bytes]) -> None:
        numbers = DISTRIBUTIONS[self._load.distribution](len(keys), Random())
        self._next_key = map(keys.__getitem__, numbers).__next__

    async def _put(self, key: bytes) -> None:
        await self._bucket.put(key, self._value)

    async def _put_any(self) -> None:
        await self._bucket.put(self._next_key(), self._value)

    async def _get_any(self) -> None:
        if not await self._bucket.get(self._next_key()):
            raise MissingValue(
                "a key that the benchmark wrote has no value. Check that no other client deletes or expires its keys"
            )
