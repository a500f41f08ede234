"""The load of `quorate bench`: what it writes and reads, and when operations start."""

import asyncio
import time
from collections import Counter
from typing import Any

import pytest
import uvloop

from quorate.base.errors import OutcomeUnknown, Unavailable
from quorate_testing.bench.arrivals import ARRIVAL_TICK_S, closed_loop, open_loop
from quorate_testing.bench.checked import CheckedBench
from quorate_testing.bench.load import Bench, Load
from quorate_testing.bench.recorded import PhaseRecorder
from tests.tools.bench_fakes import FakeBucket, FakeGetResult

pytestmark = pytest.mark.usefixtures("counted_load")

LOAD = Load(concurrency=8, seconds=0.05, value_bytes=10, keys=50, warm_up=0.0)


def never_stop() -> bool:
    return False


def run(bucket: FakeBucket, phases: list[str], load: Load = LOAD) -> list[Any]:
    async def bench() -> list[Any]:
        runner = Bench(bucket, load)
        await runner.preload()
        found = [await runner.measure(phase) for phase in phases]
        return [recorded.report() for recorded in found if recorded is not None]

    return asyncio.run(bench())


def test_bench_writes_every_key_before_it_reads_any() -> None:
    bucket = FakeBucket()
    put, get = run(bucket, ["put", "get"])
    assert bucket.calls > 50
    assert len(bucket.versions) == 50
    assert (put["phase"], get["phase"]) == ("put", "get")
    assert put["errors"] == get["errors"] == {}
    assert put["p50_ms"] <= put["p99_ms"] <= put["p999_ms"]


def test_bench_counts_failed_operations_by_their_kind_of_error() -> None:
    bucket = FakeBucket()

    async def bench() -> Any:
        runner = Bench(bucket, LOAD)
        await runner.preload()
        bucket.fail_every = 7
        return await runner.measure("put")

    recorded = asyncio.run(bench())
    report = recorded.report()
    assert set(report["errors"]) == {"OutcomeUnknown", "Unavailable"}
    assert report["failed_puts"] == sum(report["errors"].values())
    assert 0 < report["success"] < 1
    assert recorded.windows() == []


def test_a_closed_loop_load_ends_when_its_time_is_over() -> None:
    recorded = PhaseRecorder("get")
    asyncio.run(closed_loop(lambda: ("get", lambda: asyncio.sleep(0)), 2, 0.02, recorded, never_stop))
    assert recorded.seconds >= 0.02


def test_an_open_loop_starts_on_schedule_and_measures_from_the_scheduled_time() -> None:
    """One operation blocks the loop; those that were due in the meantime include the wait in their latency."""
    recorded = PhaseRecorder("get", 10.0)
    started = 0

    async def operation() -> None:
        nonlocal started
        started += 1
        if started == 1:
            begin = time.perf_counter()
            while time.perf_counter() - begin < 0.05:
                pass
        elif started == 2:
            raise Unavailable("down")

    asyncio.run(open_loop(lambda: ("get", operation), 1000, 0.1, recorded, never_stop))
    assert started == 100
    report = recorded.report()
    assert report["errors"] == {"Unavailable": 1}
    assert (report["failed_gets"], report["failed_puts"], report["success"]) == (1, 0, 0.99)
    # 50 arrivals were due while the loop was blocked, and waited 50 ms down to 0 ms; a closed loop would show one.
    (window,) = recorded.windows()
    latencies = recorded._tallies[0, "get"].latencies_us
    assert sum(count for latency_us, count in latencies.items() if latency_us > 20_000) >= 25
    assert (window["at_s"], window["success"], window["errors"]) == (0.0, 0.99, {"Unavailable": 1})


def test_an_open_loop_does_not_spin_between_arrivals() -> None:
    """A loop timer below a millisecond fires immediately, so waiting for it would spin the processor."""
    waits_s: list[float] = []

    class Listening(uvloop.Loop):
        def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
            waits_s.append(delay)
            return super().call_later(delay, callback, *args, context=context)

    async def operation() -> None:
        pass

    async def load() -> None:
        await open_loop(lambda: ("get", operation), 9_000, 0.05, PhaseRecorder("get"), never_stop)

    with asyncio.Runner(loop_factory=Listening) as runner:
        runner.run(load())
    assert waits_s
    assert min(waits_s) >= ARRIVAL_TICK_S


def test_an_open_loop_counts_operations_beyond_the_in_flight_limit_as_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate_testing.bench.arrivals.IN_FLIGHT_MAX", 10)
    recorded = PhaseRecorder("put")
    release = asyncio.Event()
    calls = 0

    async def operation() -> None:
        await release.wait()

    def next_operation() -> Any:
        nonlocal calls
        calls += 1
        if calls == 50:
            release.set()
        return ("put", operation)

    asyncio.run(open_loop(next_operation, 1000, 0.05, recorded, never_stop))
    report = recorded.report()
    assert report["errors"]["NotSent"] == report["failed_puts"]
    assert report["failed_puts"] + report["operations"]["put"]["count"] == 50
    assert report["failed_puts"] >= 30


def test_benchmark_processes_preload_each_key_once_and_each_then_uses_all_keys() -> None:
    bucket = FakeBucket()

    async def bench() -> None:
        runners = [Bench(bucket, LOAD.share(process, 3)) for process in range(3)]
        for runner in runners:
            await runner.preload()
        assert bucket.calls == len(bucket.versions) == 50
        await runners[0].measure("put")

    asyncio.run(bench())
    assert len(bucket.versions) == 50
    assert min(bucket.versions.values()) > 1


def test_verifying_load_processes_use_separate_keys() -> None:
    """Two writers of one key could not tell which of their puts a get has to return."""
    bucket = FakeBucket()

    async def bench() -> None:
        runner = CheckedBench(bucket, LOAD.share(1, 3))
        await runner.preload()
        await runner.measure("mixed")
        assert (await runner.verify()).keys == 17

    asyncio.run(bench())
    assert set(bucket.versions) == {b"user%012d" % number for number in range(1, 50, 3)}


def test_a_checked_load_reports_a_lost_put_as_a_stale_read_and_a_lost_key() -> None:
    class Forgetful(FakeBucket):
        async def get(self, key: bytes) -> Any:
            got = await super().get(key)
            return FakeGetResult(got.context, bytes(8)) if self.calls > 60 and key == b"user%012d" % 7 else got

    async def bench() -> None:
        runner = CheckedBench(Forgetful(), LOAD)
        await runner.preload()
        recorded = await runner.measure("mixed")
        assert recorded is not None
        assert set(recorded.report()["errors"]) == {"StaleRead"}
        verdict = await runner.verify()
        assert (verdict.keys, verdict.lost, verdict.unread) == (50, 1, 0)

    asyncio.run(bench())


def test_each_process_gets_its_own_share_of_the_load() -> None:
    whole = Load(concurrency=7, rate=90.0)
    shares = [whole.share(process, 3) for process in range(3)]
    assert [share.concurrency for share in shares] == [3, 2, 2]
    assert [share.rate for share in shares] == [30, 30, 30]
    assert [(share.process, share.processes) for share in shares] == [(0, 3), (1, 3), (2, 3)]


@pytest.mark.parametrize("reads", [50.0, 95.0])
def test_the_mixed_workload_has_the_requested_share_of_gets(reads: float) -> None:
    next_operation = Bench(FakeBucket(), Load(keys=5, reads=reads))._operations("mixed")
    counts = Counter(next_operation()[0] for _ in range(20_000))
    assert counts["get"] / counts.total() == pytest.approx(reads / 100, abs=0.02)


def test_a_stopped_load_starts_no_further_operation() -> None:
    bucket = FakeBucket()

    async def bench() -> None:
        runner = Bench(bucket, LOAD)
        runner.stop()
        await runner.preload()
        assert await runner.measure("put") is None

    asyncio.run(bench())
    assert bucket.calls == 0


def test_a_preload_survives_brief_overload_and_reports_permanent_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate_testing.bench.load.PRELOAD_PAUSE_S", 0)
    busy = FakeBucket(fail_every=3)
    asyncio.run(Bench(busy, LOAD).preload())
    assert len(busy.versions) == 50
    with pytest.raises((Unavailable, OutcomeUnknown)):
        asyncio.run(Bench(FakeBucket(fail_every=1), LOAD).preload())
