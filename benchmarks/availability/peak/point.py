"""Measures a store's capacity, and then one peak: its goodput, the recovery from it, and the guarantees."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from benchmarks.availability.peak.crowd import TICKS_PER_S, Crowd, Run, Tick
from benchmarks.availability.peak.operators import Operators, Visit
from benchmarks.availability.peak.patient import PatientClients
from benchmarks.availability.peak.servers import HOSTS, WAIT_S, Quorate, Servers

CALM_LOAD = 0.5
"""The load before and after a peak, as a multiple of the capacity."""
FULL_SERVICE_SHARE = 0.95
GROWTH_MIB_MAX = 256
CLIENTS_MIN, CLIENTS_MAX = 32, 256
CAPACITY_TIMEOUT_MS = 10_000
CAPACITY_ROUNDS = 3


class Rates(NamedTuple):
    """Averages over some ticks."""

    sent_per_s: float
    late_per_s: float
    crowded_per_s: float
    answered_per_s: float
    answered_per_cpu_s: float
    server_cores: float
    generator_cores: float


class Peak(NamedTuple):
    """What to measure."""

    load: float
    timeout_ms: int
    seconds: float
    recovery_s_max: float
    has_patient_clients: bool
    kills_host: bool
    operators: Operators | None = None


@dataclass
class Point:
    """The result of one peak."""

    store: str
    workload: str
    load: float
    timeout_ms: int
    capacity: Rates
    peak: Rates
    failures: dict[str, int]
    recovery_s: float | None
    """None if the store had not recovered within `recovery_s_max`."""
    recovery_s_max: float
    answered_each_s: list[int]
    """The replies in each second, from the calm one before the peak to the end of the recovery."""
    grown_mib: int = 0
    patient: dict[str, dict[str, Any]] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    operators_summary: str = ""
    operators_misses: list[str] = field(default_factory=list)

    @property
    def offered(self) -> float:
        """The requests that were really sent, without retries, as a multiple of the capacity."""
        return self.peak.sent_per_s / self.capacity.answered_per_s

    @property
    def goodput(self) -> float:
        return self.peak.answered_per_s / self.capacity.answered_per_s

    @property
    def goodput_per_cpu(self) -> float:
        return self.peak.answered_per_cpu_s / self.capacity.answered_per_cpu_s


def average(ticks: list[Tick]) -> Rates:
    """The first tick gives only the clocks' first readings."""
    first, *counted = ticks
    seconds = counted[-1].at_s - first.at_s
    servers_s = counted[-1].servers_cpu_s - first.servers_cpu_s
    answered = sum(tick.answered for tick in counted)
    scheduled_s = len(counted) / TICKS_PER_S
    return Rates(
        sent_per_s=sum(tick.due - tick.late - tick.crowded for tick in counted) / scheduled_s,
        late_per_s=sum(tick.late for tick in counted) / scheduled_s,
        crowded_per_s=sum(tick.crowded for tick in counted) / scheduled_s,
        answered_per_s=answered / seconds,
        answered_per_cpu_s=answered / servers_s if servers_s else 0.0,
        server_cores=servers_s / seconds,
        generator_cores=(counted[-1].generator_cpu_s - first.generator_cpu_s) / seconds,
    )


def best_of(*rounds: Rates) -> Rates:
    return max(rounds, key=lambda rates: rates.answered_per_s)


def measure_capacity(crowd: Crowd, seconds: float, rounds: int = CAPACITY_ROUNDS) -> Rates:
    """Return the best rate of clients that wait for each reply. Cheap requests need many, to fill the batches.

    Cold caches and other work only ever lower a round's rate, and a capacity that is too low flatters the goodput.
    """

    def measure(clients: int) -> Rates:
        with crowd.run(CAPACITY_TIMEOUT_MS, clients) as run:
            for _ in range(round(WAIT_S)):  # The first requests may wait for elections.
                if sum(tick.answered for tick in run.wait(0.5)) >= clients / 4:
                    return best_of(*[average(run.wait(seconds)) for _ in range(rounds)])
        raise SystemExit(f"{crowd.servers.title} does not serve {crowd.name}: {count_failures(run.ticks)}")

    few = measure(CLIENTS_MIN)
    many = measure(min(CLIENTS_MAX, max(CLIENTS_MIN, round(few.answered_per_s / 20))))
    return best_of(few, many)


def count_failures(ticks: list[Tick]) -> dict[str, int]:
    return dict(sum((Counter(tick.failures) for tick in ticks), Counter()).most_common())


def find_recovery_s(ticks: list[Tick], first_calm: int) -> float | None:
    """Return how long after the peak full service began: two half seconds that each served 95% promptly."""
    prompt: Counter[int] = Counter()
    for tick in ticks[first_calm:]:
        prompt.update({int(number): count for number, count in tick.prompt.items()})

    def is_served(start: int) -> bool:
        numbers = range(start, start + TICKS_PER_S // 2)
        wanted = sum(ticks[number].due - ticks[number].late for number in numbers)
        return sum(prompt[number] for number in numbers) >= max(1, FULL_SERVICE_SHARE * wanted)

    for start in range(first_calm, len(ticks) - TICKS_PER_S + 1):
        if is_served(start) and is_served(start + TICKS_PER_S // 2):
            return (start - first_calm) / TICKS_PER_S
    return None


def measure_peak(crowd: Crowd, capacity: Rates, peak: Peak) -> Point:
    servers = crowd.servers
    victim = busiest_leader(servers) if peak.kills_host and isinstance(servers, Quorate) else None
    patient = None
    if peak.has_patient_clients and servers.store != "etcd":
        patient = PatientClients(servers, 1 if victim == 0 else 0)
    status = servers.wait_until_healthy() if isinstance(servers, Quorate) else None
    before_mib = servers.resident_mib()
    with crowd.run(peak.timeout_ms) as run:
        if patient:
            patient.start()
        run.set_rate(min(CALM_LOAD, peak.load) * capacity.answered_per_s)
        run.wait(1)
        run.set_rate(peak.load * capacity.answered_per_s)
        run.wait(1 + 2 * peak.timeout_ms / 1_000)  # By then, the first requests have used up both attempts.
        measured = (
            run.wait(peak.seconds) if victim is None else wait_through_restart(run, servers, victim, peak.seconds)
        )
        visit = wait_through_visit(run, peak.operators) if peak.operators else Visit("", [])
        recovery_s = wait_for_recovery(run, min(CALM_LOAD, peak.load) * capacity.answered_per_s, peak.recovery_s_max)
    answered = [tick.answered for tick in run.ticks]
    point = Point(
        *(servers.title, crowd.name, peak.load, peak.timeout_ms, capacity, average(measured)),
        failures=count_failures(measured[1:]),
        recovery_s=recovery_s,
        recovery_s_max=peak.recovery_s_max,
        answered_each_s=[sum(answered[at : at + TICKS_PER_S]) for at in range(0, len(answered) - 9, TICKS_PER_S)],
        grown_mib=max(size - before_mib.get(pid, max(before_mib.values())) for pid, size in run.largest_mib.items()),
        operators_summary=visit.summary,
        operators_misses=visit.misses,
    )
    if patient:
        point.violations += patient.stop()
        point.patient = patient.report(measured[0].at_s, measured[-1].at_s)
    if recovery_s is None:
        wait_until_idle(servers, capacity)
    if victim is None and servers.resident_mib().keys() != before_mib.keys():
        point.violations.append("a server's process has ended")
    if status and isinstance(servers, Quorate):
        point.violations += compare_status(status, servers.wait_until_healthy(), had_fault=victim is not None)
        if point.grown_mib > GROWTH_MIB_MAX:
            point.violations.append(f"a process grew by {point.grown_mib} MiB, more than {GROWTH_MIB_MAX}")
    point.violations += crowd.counters.violations(crowd.counters.read(servers))
    return point


def busiest_leader(servers: Quorate) -> int:
    """Return the host that leads the most groups."""
    members = servers.wait_until_healthy()["members"]
    led: Counter[str] = Counter()
    for member in members:
        led[member["host"]] += len(member["report"]["groups"]["leading"])
    return max(range(HOSTS), key=lambda host: led[f"h{host + 1}"])


def wait_through_restart(run: Run, servers: Servers, host: int, seconds: float) -> list[Tick]:
    """Kill a host, start it a second later, and keep up the peak until `seconds` after it is ready."""
    assert isinstance(servers, Quorate)
    first = len(run.ticks) - 1
    with ThreadPoolExecutor(1) as thread:  # The ticks must be read on time.
        killed = thread.submit(servers.kill, host)
        run.wait(1)
        while not killed.done():
            run.wait(0.1)
        killed.result()
    servers.start(host)
    while not servers.is_ready(host):
        if run.wait(0.1)[-1].at_s - run.ticks[first].at_s > WAIT_S:
            raise SystemExit(f"the killed host was not ready again within {WAIT_S:.0f} s of the peak")
    run.wait(seconds)
    return run.ticks[first:]


def wait_through_visit(run: Run, operators: Operators) -> Visit:
    """Keep up the peak until the operators have finished."""
    with ThreadPoolExecutor(1) as thread:  # The ticks must be read on time.
        visit = thread.submit(operators.visit)
        while not visit.done():
            run.wait(0.1)
    return visit.result()


def against_best_rate(points: list[Point], *rounds: Rates) -> list[Point]:
    """Give all points the best rate of any round or peak as their capacity, so that no goodput exceeds 1."""
    capacity = best_of(*rounds, *[point.peak for point in points])
    return [replace(point, capacity=capacity) for point in points]


def wait_for_recovery(run: Run, rate: float, seconds_max: float) -> float | None:
    run.set_rate(rate)
    run.wait(0.1)  # The rate changes with the next tick.
    first_calm = len(run.ticks)
    for _ in range(round((seconds_max + 1.3) * TICKS_PER_S)):
        run.wait(0.1)
        if find_recovery_s(run.ticks, first_calm) is not None:
            run.wait(0.3)  # Replies that are under way can move the result forward.
            break
    return find_recovery_s(run.ticks, first_calm)


def wait_until_idle(servers: Servers, capacity: Rates) -> None:
    """Let the servers work off their backlog, so that it does not spoil the next point."""
    for _ in range(60):
        before_s = servers.cpu_s()
        time.sleep(0.5)
        if (servers.cpu_s() - before_s) / 0.5 < capacity.server_cores / 2:
            return


def compare_status(before: dict[str, Any], after: dict[str, Any], had_fault: bool) -> list[str]:
    """Return the guarantees that were broken between two reports of `KV.STATUS`."""

    def total(status: dict[str, Any], counter: str) -> int:
        return sum(member["report"]["counters"].get(counter, 0) for member in status["members"])

    violations = []
    takeovers = total(after, "group_takeovers") - total(before, "group_takeovers")
    if takeovers and not had_fault:
        violations.append(f"{takeovers} takeovers of a leader without a fault")
    same_members = [one["id"] for one in before["members"]] == [one["id"] for one in after["members"]]
    if not same_members or total(after, "auto_replacements"):
        violations.append("a host was replaced")
    return violations
