"""Injects faults at the coordinator of a transaction, between two of its steps.

Faults at random times almost never hit the milliseconds of a commit. These faults come a random number of callbacks
after a request arrives, or when its intents or its commit record appear. A paused or partitioned coordinator is the
harder case, because it continues after other nodes have aborted its transaction.
"""

from collections.abc import Callable
from typing import Final

from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.features import CONTENTION
from quorate_testing.sim.transactions.intents import AFTER_COMMIT, BEFORE_COMMIT, describe_progress, keys_held_by

CALLBACKS_BEFORE_FAULT_MAX: Final = 30
POLL_INTERVAL_MS_MAX: Final = 20.0
FAULT_KINDS: Final = ("kill", "kill", "power", "pause", "pause", "isolate", "one way")
"""The possible faults. Each occurs only if the options allow its kind."""


class CoordinatorFaults:
    """Kills, pauses or isolates coordinators during their transactions."""

    def __init__(self, faults: Faults, load: Bursts, rng: SeededRng, options: SimOptions) -> None:
        self._faults = faults
        self._fault_context = faults.scene
        self._load = load
        self._rng = rng
        self._fault_kinds = [blow for blow in FAULT_KINDS if blow in options.faults]
        self._mean_interval_ms = 250.0 if CONTENTION in options.features else rng.choice((700.0, 1_500.0, 3_000.0))
        self._next_fault_us = 0
        self._fault_count = 0
        self.counts: dict[str, int] = {}
        self.on_fault_after_commit: Callable[[FaultInstance], None] = lambda fault: None
        """Called when a fault hits a coordinator whose transaction has committed, but still has intents."""

    def on_transaction(self, number: int) -> None:
        """Called just before a request reaches node `number`."""
        cluster = self._fault_context.cluster
        process = cluster.machines[number].process
        if (
            not (self._fault_kinds and self._fault_context.running)
            or cluster.loop.now_us < self._next_fault_us
            or process is None
        ):
            return
        self._fault_count += 1
        fault = self._fault_context.fault_named(f"t{self._fault_count}")
        if fault is None:
            return
        blow, step = fault.rng.choice(self._fault_kinds), fault.rng.choice((BEFORE_COMMIT, BEFORE_COMMIT, AFTER_COMMIT))
        if blow in ("kill", "power") and not process.callbacks_until_fault and fault.rng.chance(0.25):
            process.call_before_callback(
                2 + fault.rng.below(CALLBACKS_BEFORE_FAULT_MAX), lambda: self._inject_fault(number, blow, fault)
            )
        else:
            self._await_step(
                number, step, lambda: self._inject_fault(number, blow, fault), fault.rng.uniform(0.05, 0.2)
            )

    def _await_step(self, number: int, step: str, strike: Callable[[], None], interval_ms: float) -> None:
        """Poll at growing intervals until the transaction reaches `step`. If the transaction writes no intents, no
        fault is injected."""
        cluster = self._fault_context.cluster
        if cluster.loop.now_us < self._next_fault_us:
            return
        if describe_progress(cluster, number) == step:
            strike()
        elif interval_ms < POLL_INTERVAL_MS_MAX:
            cluster.loop.after_ms(interval_ms, lambda: self._await_step(number, step, strike, 1.1 * interval_ms))

    def _inject_fault(self, number: int, blow: str, fault: FaultInstance) -> None:
        scene, cluster = self._fault_context, self._fault_context.cluster
        process = cluster.machines[number].process
        if not scene.running or self._faults.skipping or process is None or not process.alive:
            return
        self._next_fault_us = cluster.loop.now_us + int(1000 * self._rng.exponential(self._mean_interval_ms))
        for_ms = fault_length_ms(fault.rng)
        others = [other for other in cluster.present_machines() if other != number]
        reached = describe_progress(cluster, number)
        step = f"coordinator struck {reached}"
        self.counts[step] = self.counts.get(step, 0) + 1
        if (held := keys_held_by(cluster, number)) and fault.rng.chance(0.6):
            key = fault.rng.choice(held)
            cluster.loop.after_ms(fault.rng.exponential(10.0), lambda: self._load.touch(key, fault.rng))
        if blow == "pause":
            until_us = cluster.loop.now_us + int(1000 * for_ms)
            process.pause(until_us)
            cluster.network.process_paused(number, until_us)
        elif blow == "isolate":
            scene.block([pair for other in others for pair in ((number, other), (other, number))], for_ms)
        elif blow == "one way":
            scene.block([(other, number) for other in others], for_ms)
        else:
            self._faults.processes.inject_at(number, blow, fault)
        scene.trace_action(fault, blow, f"n{number}, a coordinator")
        if reached == AFTER_COMMIT:
            self.on_fault_after_commit(fault)
