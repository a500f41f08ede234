"""Measure how many replies arrive in time when impatient clients offer more than the capacity. It needs Linux and Go.

    python -m benchmarks.availability.goodput --workload set --load 3 --timeout-ms 250 --cores 0.3
    python -m benchmarks.availability.goodput --workload counters --bucket as-redis --workers 2 --tls --patient --kill
    python -m benchmarks.availability.goodput --workload mget,scan --load 10 --operators
    python -m benchmarks.availability.goodput --stores quorate,redis,etcd --baseline OLD/bin/python \\
        --capacity-max 400 --plot goodput.png

The capacity is the best rate of up to 256 clients that wait for each reply, in six rounds. Requests then arrive at
random times, at a multiple of that rate. If a peak or a round after the peaks is faster, the results use its rate.

A client that times out closes its connection, and retries once. After an error, it keeps the connection, and retries
within 50 ms. Goodput counts the requests that succeed within the timeout of either attempt. It is a share of that at
capacity, for each second and for each second of the servers' processor time. Only the latter means much on a busy
machine.

With --operators, each peak goes on while 100 probes, `quorate status` and a backup run. The aims are that each probe
passes within 1 s, `status` ends within 2 s, the backup succeeds, and HAProxy removes no host. HAProxy uses the file in
`deploy/`, and carries a quarter of the Redis connections.

The load is half of the capacity before and after a peak. Service is full again once 95% of the requests succeed at
their first attempt within 250 ms, or within the timeout if that is shorter.

The servers and the generator each get half of the cores. If the generator cannot offer a load, it reports that. Then
slow the servers down with --cores or --capacity-max, which need root. Quorate and etcd have three hosts, and Redis is
one server. For mget, etcd reads a range. Scripts and the job queue always use a `conflicts=none` bucket.

The exit code is 1 if Quorate breaks a guarantee: each counter lies between its acknowledged and its possible
increments, no job is lost or repeated, no leader is deposed and no process ends without a fault, no host is replaced
(which needs --spare to be possible), and no process grows by over 256 MiB. It is 3 if Quorate only misses an aim: a
goodput of 0.8 from twice the capacity, and full service within 2 s. A load that the generator could not offer counts as
a miss. Other stores and the baseline do not affect the exit code.
"""

import argparse
import itertools
import resource
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from benchmarks.availability.peak import report
from benchmarks.availability.peak.cores import CORES_MIN, Cores
from benchmarks.availability.peak.crowd import Crowd, build_generator
from benchmarks.availability.peak.operators import Operators
from benchmarks.availability.peak.patient import USERS
from benchmarks.availability.peak.point import Peak, Point, Rates, against_best_rate, measure_capacity, measure_peak
from benchmarks.availability.peak.servers import Layout, Quorate, Servers, start_etcd, start_redis
from benchmarks.availability.peak.workloads import ALL_STORES, WORKLOADS, prepare
from benchmarks.other_stores.stores import ETCD_PROGRAM, REDIS_PROGRAM, install
from benchmarks.shared.local_nodes import say

EXIT_BROKEN_GUARANTEE, EXIT_MISSED_AIM = 1, 3
FIT_TOLERANCE = 0.3


def list_of(parse: Callable[[str], Any]) -> Callable[[str], list[Any]]:
    def comma_separated(text: str) -> list[Any]:
        return [parse(word) for word in text.split(",")]

    return comma_separated


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument_group("load").add_argument
    add("--workload", type=list_of(str), default="mget", help=f"some of {','.join(WORKLOADS)}")
    add("--load", type=list_of(float), default="0.5,1,2,4,10", help="multiples of the capacity")
    add("--timeout-ms", type=list_of(int), default="1000", help="time limits of an attempt")
    add("--seconds", type=float, default=3, help="measured part of a peak, which follows two timeouts and a second")
    add("--recovery-max", type=float, default=5, help="seconds to wait for full service")
    add("--connections", type=int, default=10_000, help="most connections, and requests in flight")
    add("--one-user", action="store_true", help="log the crowd in as one user, except for DynamoDB")
    add("--patient", action="store_true", help="add a job queue, an import and light reads that never time out")
    add("--operators", action="store_true", help="add probes, `status`, a backup and HAProxy to each peak")
    add("--kill", action="store_true", help="kill the host that leads most groups, and restart it, in each peak")
    add = parser.add_argument_group("servers").add_argument
    add("--bucket", choices=("siblings", "lww", "none", "as-redis"), default="siblings", help="kind of bucket")
    add("--workers", type=int, default=1, help="workers of each host; clients use the shared ports")
    add("--tls", action="store_true", help="connect to Quorate with TLS")
    add("--spare", action="store_true", help="add a spare, which replaces a host that is silent for 5 s")
    add("--cores", type=float, help="quota of all servers together, such as 0.25")
    add("--capacity-max", type=float, help="lower each store's quota until its capacity is about this rate")
    add("--stores", type=list_of(str), default="quorate", help=f"some of {','.join(ALL_STORES)}")
    add("--python", default=sys.executable, help="Python of the installation to measure")
    add("--baseline", metavar="PYTHON", help="Python of another installation, to measure too")
    add("--redis", type=Path, help="redis-server to run, instead of downloading one")
    add("--etcd", type=Path, help="etcd to run, instead of building one")
    add = parser.add_argument_group("results").add_argument
    add("--json", type=Path, help="write the points to this file")
    add("--plot", type=Path, help="draw the points into this PNG file")
    add("--read", type=Path, nargs="+", help="take the points from these JSON files, and measure nothing")
    options = parser.parse_args()
    if unknown := {*options.workload} - {*WORKLOADS} | {*options.stores} - {*ALL_STORES}:
        parser.error(f"unknown workload or store: {', '.join(sorted(unknown))}")
    if not any(store in WORKLOADS[name].stores for store in options.stores for name in options.workload):
        parser.error("none of these stores supports these workloads")
    if options.spare and options.kill:
        parser.error("a spare would rightly replace the killed host: choose --spare or --kill")
    if options.operators and options.kill:
        parser.error("HAProxy would rightly remove the killed host: choose --operators or --kill")
    if options.cores is not None and options.cores < CORES_MIN:
        parser.error(f"--cores must be at least {CORES_MIN}")
    numbers = [*options.load, *options.timeout_ms, options.connections, options.workers]
    if min(*numbers, options.capacity_max or 1) <= 0 or options.seconds < 0.1:
        parser.error("loads, times and limits must be positive")
    options.workload = list(dict.fromkeys(options.workload))
    return options


def main() -> int:
    options = parse_options()
    points = [point for path in options.read or () for point in report.read_points(path)]
    judged = []
    for store, point in () if options.read else measure_stores(options):
        report.say_point(point)
        points.append(point)
        if store == "quorate":
            judged.append(point)
        if options.json:
            report.write_points(options.json, sys.argv[1:], points)
    report.say_summary(points)
    if options.plot:
        report.plot(points, options.plot)
    for point in judged:
        for verdict, problems in ("FAIL", point.violations), ("MISS", report.missed_aims(point)):
            for problem in problems:
                say(f"{verdict} {point.workload}, load {point.load:g}, timeout {point.timeout_ms} ms: {problem}")
    if any(point.violations for point in judged):
        return EXIT_BROKEN_GUARANTEE
    return EXIT_MISSED_AIM if any(map(report.missed_aims, judged)) else 0


def measure_stores(options: argparse.Namespace) -> Iterator[tuple[str, Point]]:
    """Start one store after the other, and use it for all of its points."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # This stops the servers too.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    if any(store != "quorate" and not getattr(options, store) for store in options.stores):
        install(options.stores)
    stores = [*options.stores]
    if options.baseline:
        stores.insert(1, "baseline")
    with tempfile.TemporaryDirectory(prefix="quorate-goodput-") as folder:
        generator = build_generator(Path(folder))
        for store in stores:
            kind = "quorate" if store == "baseline" else store
            if not (names := [name for name in options.workload if kind in WORKLOADS[name].stores]):
                continue
            with closing(Cores()) as cores, ExitStack() as stack:
                own_folder = Path(tempfile.mkdtemp(dir=folder))
                servers = start_servers(store, options, own_folder, stack, cores)
                operators = None
                if options.operators and store == "quorate" and isinstance(servers, Quorate):
                    operators = Operators(servers, own_folder, stack)
                user = "crowd" if options.one_user and kind == "quorate" else ""
                for name in names:
                    crowd = Crowd(generator, servers, name, options.connections, user)
                    yield from ((store, point) for point in measure_workload(crowd, options, cores, operators))


def start_servers(store: str, options: argparse.Namespace, folder: Path, stack: ExitStack, cores: Cores) -> Servers:
    if store == "redis":
        return start_redis(options.redis or REDIS_PROGRAM, folder, stack, cores)
    if store == "etcd":
        return start_etcd(options.etcd or ETCD_PROGRAM, folder, stack, cores)
    python = options.baseline if store == "baseline" else options.python
    servers = Quorate(python, Layout(options.bucket, options.workers, options.tls, options.spare), folder, stack, cores)
    if store == "quorate" and options.baseline:
        servers.title = "Quorate"  # Its version can be the same as the baseline's.
    for user in [*(USERS if options.patient else ()), *(["crowd"] if options.one_user else ())]:
        servers.command("user", "set", user, "--write=*")
    return servers


def measure_workload(
    crowd: Crowd, options: argparse.Namespace, cores: Cores, operators: Operators | None
) -> list[Point]:
    cores.limit(crowd.servers.pids(), None)
    prepare(crowd.servers, crowd.name)
    capacity = fit_capacity(crowd, options, cores)
    say(
        f"{crowd.servers.title}, {WORKLOADS[crowd.name].title}: capacity {capacity.answered_per_s:,.0f} a second; "
        f"cores: servers {capacity.server_cores:.2f}, generator {capacity.generator_cores:.2f}"
    )
    if capacity.generator_cores > 0.8 * len(cores.of_generator):
        say("  NOTE the generator may have limited this capacity. Lower it with --cores or --capacity-max")
    points = []
    for timeout_ms, load in itertools.product(options.timeout_ms, options.load):
        peak = Peak(load, timeout_ms, options.seconds, options.recovery_max, options.patient, options.kill, operators)
        points.append(measure_peak(crowd, capacity, peak))
    points = against_best_rate(points, capacity, measure_capacity(crowd, options.seconds / 3, rounds=1))
    if points[0].capacity != capacity:
        say(f"  A later round was faster. The results use {points[0].capacity.answered_per_s:,.0f} a second")
    return points


def fit_capacity(crowd: Crowd, options: argparse.Namespace, cores: Cores) -> Rates:
    """Set the servers' quota, and return their capacity with it."""
    cores.limit(crowd.servers.pids(), options.cores)
    capacity = measure_capacity(crowd, options.seconds / 3)
    wanted = options.capacity_max
    if not wanted or capacity.answered_per_s < (1 + FIT_TOLERANCE) * wanted:
        return capacity
    # Idle servers use processor time too, so the capacity is not proportional to the quota. Interpolate instead.
    low_cores, low_rate, high_cores, high_rate = 0.0, 0.0, capacity.server_cores, capacity.answered_per_s
    for _ in range(3):
        quota = low_cores + (high_cores - low_cores) * (wanted - low_rate) / (high_rate - low_rate)
        cores.limit(crowd.servers.pids(), max(CORES_MIN, quota))
        capacity = measure_capacity(crowd, options.seconds / 3)
        if abs(capacity.answered_per_s - wanted) <= FIT_TOLERANCE * wanted:
            break
        if quota <= CORES_MIN and capacity.answered_per_s > wanted:
            break
        if capacity.answered_per_s < wanted:
            low_cores, low_rate = quota, capacity.answered_per_s
        else:
            high_cores, high_rate = quota, capacity.answered_per_s
    return capacity


if __name__ == "__main__":
    sys.exit(main())
