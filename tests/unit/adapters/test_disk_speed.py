"""Cold rows are read on the event loop unless threads are cheaper. Waits for a core do not count as the disk's."""

from contextlib import closing
from itertools import cycle

import pytest

from quorate._platform import RunQueueClock
from quorate.adapters.storage.disk_speed import DiskSpeed, ReadTimer


class Loop:
    """An event loop in virtual time that needs a cold row every millisecond. Each read computes for 0.3 ms."""

    def __init__(self, is_slow):
        self.now_s = 1.0
        self.queued_s = 0.0
        self.cpu_s = 0.0
        self.timer = ReadTimer(lambda: self.now_s, lambda: self.queued_s, lambda: self.cpu_s)
        self.speed = DiskSpeed(is_slow)

    def lose_core(self, ms):
        self.now_s += ms / 1000
        self.queued_s += ms / 1000

    def read(self, disk_ms, starved_ms=0, count=2_000):
        """Return the share of the reads that the loop makes itself. Their times cycle through `disk_ms`."""
        own = 0
        times_ms = cycle(disk_ms)
        for _ in range(count):
            self.now_s += 0.001
            self.lose_core(starved_ms)
            if self.now_s >= self.speed.next_sample_s:
                began_s = self.timer.begin_cold()
                self.cpu_s += 0.000_3
                self.now_s += 0.000_3 + next(times_ms) / 1000
                self.lose_core(starved_ms)
                self.speed.on_cold_reads(1, began_s, self.timer.wait_s(self.timer.end(began_s)))
                own += 1
        return own / count


@pytest.mark.parametrize("starved_ms", [0, 10])
@pytest.mark.parametrize("begins_slow", [False, True])
@pytest.mark.parametrize("disk_ms", [[0.1], [0.07, 0.07, 0.3], [0.1] * 99 + [5], [0.1] * 499 + [2_000]])
def test_the_loop_reads_a_fast_disk_itself_despite_outliers_and_busy_cores(disk_ms, begins_slow, starved_ms):
    loop = Loop(begins_slow)
    assert loop.read(disk_ms, starved_ms) == 1
    assert not loop.speed.is_slow


@pytest.mark.parametrize("starved_ms", [0, 10])
@pytest.mark.parametrize("disk_ms", [[0.5], [1], [5], [50], [0.02] * 9 + [5]])
def test_threads_read_a_slow_disk_also_on_busy_cores(disk_ms, starved_ms):
    loop = Loop(is_slow=False)
    assert loop.read(disk_ms, starved_ms) < 0.1
    assert loop.speed.is_slow


@pytest.mark.parametrize(("stalled_reads", "fast_reads"), [(10, 400), (30_000, 6_000)])
def test_the_loop_reads_again_soon_after_a_stall(stalled_reads, fast_reads):
    loop = Loop(is_slow=False)
    loop.read([2_000], count=stalled_reads)
    assert loop.speed.is_slow
    loop.read([0.1], count=fast_reads)
    assert not loop.speed.is_slow


def test_the_run_queue_clock_follows_its_file_and_stands_still_without_one(tmp_path):
    path = tmp_path / "schedstat"
    assert RunQueueClock(path).seconds() == 0
    path.write_text("7 2000000000 3\n")
    with closing(RunQueueClock(path)) as clock:
        assert clock.seconds() == 2
        path.write_text("8 2500000000 4\n")
        assert clock.seconds() == 2.5
    assert clock.seconds() == 2.5
