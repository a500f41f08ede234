"""Runs one trial, from setup to verdict.

The steps are: set up the environment, start the cluster and the clients, inject faults, stop the clients, heal, read
every key from all replicas, stop cleanly, and check the history, the recorded disk writes (*side files*) and the
stores.

Processes and the environment are always cleaned up, even after Ctrl-C. A trial with violations keeps its folder, with
the stores, side files and logs.

A seed repeats a trial's choices, but not its timing. Reproduce a finding in the simulator.
"""

import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.errors import QuorateError
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.one_fault.clients import SHAPES
from quorate_testing.sim.storage.register_client import check_registers
from quorate_testing.trials import healing
from quorate_testing.trials.cluster import NODE_COMMAND, NODES, RealCluster
from quorate_testing.trials.dead_hosts import DEATHS, DeadHostsTrial
from quorate_testing.trials.each_host import EachHostTrial
from quorate_testing.trials.ground import Skipped, SmallDisk, small_disk
from quorate_testing.trials.namespaces import Namespaces, namespaces
from quorate_testing.trials.nemesis import LOST_HOST, NEMESES, FaultTarget
from quorate_testing.trials.one_fault import OneFaultTrial, real_redis
from quorate_testing.trials.registers import RegisterLoad
from quorate_testing.trials.sick_hosts import SICKNESSES, SickHostTrial, Sickness
from quorate_testing.trials.transactions import TransactionTrial
from quorate_testing.trials.verdict import check_trial
from quorate_testing.trials.workload import CLIENTS_DEFAULT, Workload

TRANSACTIONS: Final = "transactions"
ONE_FAULT: Final = "one-fault"
EACH_HOST: Final = "each-host"
DEAD_HOSTS: Final = "dead-hosts"
SICK_HOST: Final = "sick-host"
TRIALS: Final = (*NEMESES, TRANSACTIONS, ONE_FAULT, EACH_HOST, DEAD_HOSTS, SICK_HOST)
CYCLES_DEFAULT: Final = 20
CYCLES_MAX: Final = 10_000


class Options(msgspec.Struct, frozen=True):
    """The settings of a trial. Tests use `tamper` and `node_command` to plant damage that the checks must find."""

    trial: str
    seed: int = 1
    cycles: int = CYCLES_DEFAULT
    clients: int = CLIENTS_DEFAULT
    node_command: tuple[str, ...] = NODE_COMMAND
    tamper: Callable[[RealCluster], None] = lambda cluster: None
    """Called after all nodes have exited, before the checks."""
    shape: tuple[int, ...] = SHAPES[0]
    """The workers of each host. This and the following options apply only to trials with whole hosts."""
    as_redis: bool = False
    minutes: float = 0.0
    """If set, it replaces `cycles`."""


class Report(msgspec.Struct):
    """The settings and results of a trial."""

    trial: str
    seed: int
    cycles: int = 0
    seconds: float = 0.0
    operations: dict[str, int] = {}
    """Number of operations, by kind and outcome."""
    faults: dict[str, int] = {}
    changes: int = 0
    """Number of batches written to the nodes' disks. All of them were checked."""
    unfinished: int = 0
    """Number of batches that were in flight when their node died."""
    dropped: int = 0
    """Number of the `unfinished` batches that were not stored."""
    registers: dict[str, int] = {}
    """Number of `conflicts=none` keys with each verdict on linearizability."""
    latencies: dict[str, str] = {}
    """The latency at the healthy hosts, for each sickness."""
    violations: list[Violation] = []
    skipped: list[str] = []
    """The parts that were not possible on this machine, with reasons. A trial that was skipped entirely has no
    cycles."""
    folder: str = ""
    """The folder with the stores and logs, if there was a violation."""

    @property
    def ok(self) -> bool:
        return not self.violations


OnProgress = Callable[[str, int], None]
"""Reports progress. Called with the current step and the number of finished cycles."""


class Environment(msgspec.Struct):
    """The network and disks that a trial's cluster runs on."""

    network: Namespaces | None = None
    disk: SmallDisk | None = None


@contextmanager
def environment_for(trial: str, folder: Path) -> Iterator[Environment]:
    """Set up the network and disks that this trial needs. Raises `Skipped` if they are not available."""
    with ExitStack() as stack:
        network = stack.enter_context(namespaces(NODES)) if trial == "network" else None
        if trial == LOST_HOST:
            network = stack.enter_context(namespaces(NODES, delays=False))
        if trial == TRANSACTIONS:
            network = stack.enter_context(namespaces(NODES + 1, delays=False))  # One more node joins.
        disk = stack.enter_context(small_disk(folder / f"n{NODES}")) if trial == "disk-full" else None
        yield Environment(network, disk)


async def run_trial(options: Options, say: OnProgress = lambda what, cycles: None) -> Report:
    """Run one trial, or report it as skipped if this machine cannot run it. Raises `TrialError` if it cannot reach a
    verdict."""
    report = Report(options.trial, options.seed)
    folder = Path(tempfile.mkdtemp(prefix=f"quorate-trial-{options.trial}-"))
    began = time.monotonic()
    try:
        with environment_for(options.trial, folder) as ground:
            special = {
                TRANSACTIONS: _run_transaction_trial,
                ONE_FAULT: _run_one_fault_trial,
                DEAD_HOSTS: _run_one_fault_trial,
                EACH_HOST: _run_one_fault_trial,
                SICK_HOST: _run_sick_host_trial,
            }
            await special.get(options.trial, _run_in_environment)(ground, folder, options, report, say)
    except Skipped as reason:
        report.skipped.append(f"{options.trial}: {reason}")
    except QuorateError as error:
        # Report a cluster that did not recover as a violation, so that its folder is kept for inspection.
        report.violations.append(Violation("heal", str(error)))
    finally:
        report.seconds = round(time.monotonic() - began, 1)
        if report.ok:
            shutil.rmtree(folder, ignore_errors=True)
        else:
            report.folder = str(folder)
    return report


def _new_cluster(folder: Path, options: Options, network: Namespaces | None) -> RealCluster:
    return RealCluster(
        folder,
        options.node_command,
        addresses=network.address if network is not None else None,
        launcher=network.launcher if network is not None else _no_launcher,
        workers=2 if options.trial == LOST_HOST else 1,
    )


async def _run_in_environment(
    ground: Environment, folder: Path, options: Options, report: Report, say: OnProgress
) -> None:
    network = ground.network
    cluster = _new_cluster(folder, options, network)
    streams = Streams(options.seed)
    workload = Workload(cluster, streams, options.clients, clocks_are_accurate=options.trial != "clock")
    registers = RegisterLoad(cluster, streams, workload.count)

    def advance() -> None:
        report.cycles += 1
        say("under faults", report.cycles)

    scene = FaultTarget(cluster, workload, streams.stream("nemesis"), options.cycles, advance, network, ground.disk)
    try:
        say("starting nodes", 0)
        await cluster.start_all()
        await workload.declare_buckets()
        await registers.start()
        await workload.start()
        say("under faults", 0)
        await NEMESES[options.trial](scene)
        await workload.stop()
        await registers.stop()
        await healing.heal(cluster, lambda what: say(what, report.cycles))
        say("reading every key from all replicas", report.cycles)
        await workload.read_all()
        await registers.read_all()
        await healing.settle(cluster)
        await cluster.stop_all()
        options.tamper(cluster)
        say("judging", report.cycles)
        violations, replay = check_trial(cluster, workload)
        report.violations += violations
        found, report.registers = check_registers(registers.registers)
        report.violations += found
        report.changes, report.unfinished, report.dropped = replay.changes, replay.unfinished, replay.dropped
    finally:
        report.operations = dict(sorted(workload.counts.items()))
        report.faults = dict(sorted(scene.faults.items()))
        report.skipped += scene.skipped
        report.violations += scene.violations
        await registers.close()
        await workload.close()
        await cluster.close()


async def _run_transaction_trial(
    ground: Environment, folder: Path, options: Options, report: Report, say: OnProgress
) -> None:
    network = ground.network
    assert network is not None
    trial = TransactionTrial(folder, lambda path: _new_cluster(path, options, network), options.seed, options.clients)
    try:
        await trial.run(network, options.cycles, lambda what: say(what, trial.cycles))
    finally:
        report.cycles = trial.cycles
        report.operations = dict(sorted(trial.table.counts.items()))
        report.faults = dict(sorted(trial.faults.items()))
        report.violations += trial.table.violations


async def _run_one_fault_trial(
    ground: Environment, folder: Path, options: Options, report: Report, say: OnProgress
) -> None:
    def goes_on(cycles: int, minutes: float) -> bool:
        report.cycles = cycles
        say("under faults", cycles)
        return minutes < options.minutes if options.minutes else cycles < options.cycles

    kinds: dict[str, tuple[type[OneFaultTrial], int]] = {
        ONE_FAULT: (OneFaultTrial, 0),
        EACH_HOST: (EachHostTrial, len(options.shape)),
        DEAD_HOSTS: (DeadHostsTrial, DEATHS),
    }
    kind, spares = kinds[options.trial]
    with namespaces(len(options.shape) + spares, delays=False) as network:
        async with real_redis(folder) as redis:
            trial = kind(folder, network, redis, options.shape, options.as_redis)
            try:
                await trial.run(options.seed, options.clients, goes_on)
            finally:
                report.operations = dict(sorted(trial.clients.counts.items()))
                report.faults = dict(sorted(trial.faults.items()))
                report.violations += trial.clients.violations


async def _run_sick_host_trial(
    ground: Environment, folder: Path, options: Options, report: Report, say: OnProgress
) -> None:
    def on_done(sickness: Sickness) -> None:
        report.cycles += 1
        report.faults[sickness.name] = report.faults.get(sickness.name, 0) + 1
        say("under faults", report.cycles)

    sicknesses = [SICKNESSES[(options.seed + cycle) % len(SICKNESSES)] for cycle in range(options.cycles)]
    with namespaces(len(options.shape), delays=not all(one.disk_fault for one in sicknesses)) as network:
        trial = SickHostTrial(folder, network, options.shape, options.as_redis)
        try:
            await trial.run(sicknesses, on_done)
        finally:
            report.latencies = trial.latencies
            report.violations += trial.violations


def _no_launcher(_number: int) -> Sequence[str]:
    return ()
