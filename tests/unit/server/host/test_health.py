"""When a host restarts a worker, and when it is ready."""

from types import SimpleNamespace

import pytest

from quorate.base import limits
from quorate.server.host.channel import Heartbeat, HostHealth
from quorate.server.host.health import WorkerHealth, choose_receivers, judge_host
from quorate.server.host.worker_link import are_other_hosts_degraded

READY = Heartbeat()
HEALTHY = HostHealth()


def run(worker, seconds, heartbeat=None, is_stalled=False):
    for _ in range(seconds):
        worker.tick(is_stalled)
        if heartbeat is not None:
            worker.on_heartbeat(heartbeat)
    return worker


def ready(name):
    return run(WorkerHealth(name), 1, READY)


def test_restarts_back_off_until_the_worker_has_served_for_a_while():
    worker = ready("h.1")
    assert [worker.on_exit() for _ in range(8)] == [0.5, 1, 2, 4, 8, 16, 30, 30]
    assert run(worker, 5, READY).on_exit() == 30
    assert run(worker, limits.WORKER_STABLE_S + 1, READY).on_exit() == 0.5


def test_a_silent_worker_loses_new_clients_before_it_is_killed():
    worker = run(ready("h.1"), limits.WORKER_SILENT_S)
    assert not worker.is_ready and not worker.is_hung
    assert run(worker, limits.WORKER_HUNG_S).is_hung


def test_a_slow_start_is_a_hang_only_if_it_uses_no_processor_time():
    worker = run(WorkerHealth("h.1"), 3600)
    assert not worker.is_hung
    assert run(worker, limits.WORKER_STALLED_S, is_stalled=True).is_hung


def test_a_host_waits_for_all_workers_and_then_tolerates_single_crashes():
    second = WorkerHealth("h.2")
    workers = [ready("h.1"), second]
    assert "h.2" in judge_host(workers).unready
    second.on_heartbeat(READY)
    for _ in range(limits.WORKER_FAILING_EXITS):
        assert judge_host(workers) == HEALTHY
        second.on_exit()
    assert "h.2" in judge_host(workers).degraded
    workers[0].on_exit()
    assert judge_host(workers).unready


def test_only_a_member_that_stays_unready_degrades_its_host():
    joining = run(WorkerHealth("h.2", is_joining=True), 100, Heartbeat("being filled"))
    leaving = run(ready("h.3"), 100, Heartbeat("has left", has_left=True))
    assert judge_host([ready("h.1"), joining, leaving]) == HEALTHY
    assert "read-only" in judge_host([ready("h.1"), run(ready("h.2"), 100, Heartbeat("read-only"))]).degraded


def test_one_workers_hung_disk_makes_its_host_unready_until_it_recovers():
    busy = run(ready("h.2"), 1, Heartbeat("the disk hangs", has_faulty_disk=True))
    workers = [ready("h.1"), busy]
    assert "disk" in judge_host(workers).unready and "disk" in judge_host(workers).unusable
    run(busy, 1, READY)
    assert judge_host(workers) == HEALTHY


def test_a_host_that_is_cut_off_stays_usable_and_gives_its_clients_to_the_workers_that_can_serve():
    cut_off = run(ready("h.1"), 100, Heartbeat("too few replicas", is_last_resort=True))
    workers = [cut_off, run(ready("h.2"), 1, Heartbeat("this node is stopping"))]
    assert judge_host(workers).unready and not judge_host(workers).unusable
    assert choose_receivers(workers) == [cut_off]


def test_a_recovered_worker_is_healthy_and_may_briefly_be_unready_again():
    worker = run(ready("h.2"), limits.WORKER_UNREADY_S + 1, Heartbeat("read-only"))
    workers = [ready("h.1"), worker]
    assert judge_host(workers).degraded
    run(worker, 1, READY)
    assert judge_host(workers) == HEALTHY
    run(worker, limits.WORKER_UNREADY_S - 1, Heartbeat("read-only"))
    assert judge_host(workers) == HEALTHY


@pytest.mark.parametrize(
    ("hosts", "down", "expected"), [("aabbcc", {1, 3, 5}, True), ("aabbcc", {1, 3}, False), ("aa", {1}, False)]
)
def test_a_degraded_host_stays_ready_only_if_all_others_are_degraded(hosts, down, expected):
    members = [SimpleNamespace(number=number, host=host, region="") for number, host in enumerate(hosts)]
    ring = SimpleNamespace(members=members)
    node = SimpleNamespace(ring=lambda: ring, self_number=lambda: 0, reachable=lambda number: number not in down)
    assert are_other_hosts_degraded(node) == expected
