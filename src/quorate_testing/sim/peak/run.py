"""One run of the peak workload, on slow virtual cores (`costs`).

1. Clients that wait for each reply measure the capacity.
2. Requests arrive on a schedule (`crowd`): a calm phase, a peak, and a calm phase again. A few clients never time out
   (`patient`). In half of the seeds, a host fails during the peak (`faults`).
3. All clients leave, and the nodes must drain.
4. Every written key is read (`audit`).

Clients reach the nodes only through sockets, so nothing here depends on how a node admits its requests.
"""

import traceback
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.limits import CLOCK_CHECK_INTERVAL_MS, COMMAND_WAIT_MS_MAX
from quorate.base.options import NodeOptions
from quorate.data.session import Operation
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.node.consistent.groups.election import RETAKE_LEAD_AFTER_MS
from quorate.values.consensus.record_types import Ballot
from quorate_testing.sim.base.founding import new_metadata, with_defaults
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_members
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import KIND_FAULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.spares import Spares
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.mixed.operator import Operator, Stuck
from quorate_testing.sim.peak import audit, costs, faults, goodput
from quorate_testing.sim.peak.crowd import Crowd, World
from quorate_testing.sim.peak.front_ends import FrontEnds
from quorate_testing.sim.peak.ledger import Ledger
from quorate_testing.sim.peak.patient import JOBS_BUCKET, PatientClients
from quorate_testing.sim.peak.plan import MEASURED_MS, draw_plan
from quorate_testing.sim.peak.requests import Keys

GOODPUT_SHARE_MIN: Final = 0.5
RECOVERY_MS_MAX: Final = 2_000
PATIENT_WAIT_MS_MAX: Final = 5_000
"""This is in addition to the wait with which a client shows that it outwaits the crowd."""
OUTWAITED_FACTOR: Final = 1.25
ABANDONED_MS_MAX: Final = COMMAND_WAIT_MS_MAX + 5_000
"""Time limit for a node to close a connection that its client has closed."""
CALM_SHARE: Final = 0.25
"""The arrivals of a calm phase, as a share of the capacity."""
BUCKET: Final = "shop"
PARTITIONS: Final = 32
REPLACEMENT_DELAY_S: Final = 2
_CLIENTS_PER_NODE: Final = (1, 4, 16, 48, 160)
_CAPACITY_STEP_MS: Final = 500
_CALM_MS: Final = 1_000
_LATE_RECOVERY_MS: Final = 7_000
"""How much longer a cluster is watched if it has not recovered in time."""
_PRECONNECTED_MAX: Final = 600
_BUSY_SHARE: Final = 0.9
_WAIT_LIMIT_MS: Final = 90_000
_STEP_MS: Final = 20
_VIOLATIONS_MAX: Final = 20


class PeakSimulation:
    """One run of the peak workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.options = options
        streams = Streams(seed)
        self._rng = streams.stream("peak")
        self.plan = plan = draw_plan(self._rng, options)
        self.loop = VirtualCores(costs.CALLBACK.fixed_us)
        self.trace = Trace(transcript)
        self._meter = costs.Meter(self.loop)
        self.observer = costs.MeteredObserver(self._meter)
        members = make_members(sum(plan.shape), Layout(workers=plan.shape))
        hosts = dict.fromkeys([member.host for member in members])
        self._hosts = [[one.number for one in members if one.host == host] for host in hosts]
        metadata = new_metadata(CLUSTER_ID, members, PARTITIONS, plan.as_redis)
        if options.durability:
            metadata = with_defaults(metadata, durability=options.durability)
        self.cluster = Cluster(
            nodes=len(members),
            defaults=metadata.buckets.properties(DEFAULTS),
            loop=self.loop,
            streams=streams,
            trace=self.trace,
            observer=self.observer,
            metadata=metadata,
            options=NodeOptions(clock_check_interval_ms=CLOCK_CHECK_INTERVAL_MS),
            level=options.level,
        )
        self._meter.watch(self.cluster.network)
        self._ledger = Ledger()
        self._front_ends = FrontEnds(self.cluster, self._meter, plan.as_redis, plan.slowdown)
        keys = Keys(BUCKET, streams.stream("clients"), self._ledger)
        self._world = World(self.loop, self.trace, self._front_ends, keys)
        self._targets = self._hosts[0] if plan.uses_one_host else list(self.cluster.machines)
        self._crowd = Crowd(self._world, plan, self._targets)
        self._patient = PatientClients(self._world, bool(plan.fault))
        self._figures: dict[str, float] = {}

    def names(self) -> list[tuple[bytes, bytes]]:
        return []

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self._ledger.violations

    def run(self) -> Outcome:
        try:
            self._boot()
            self._meter.slow_down(self.plan.slowdown)
            self._run_load()
            self._meter.slow_down(1)
            self._wait(self._is_ready, "the cluster did not heal")
            self._advance(3_000 if self.plan.fault else 0)  # Hints are delivered.
            self._finish(audit.audit(self._world, self._patient.taken))
        except Stuck as stuck:
            self._ledger.report("heal", str(stuck))
        except Exception:
            self._ledger.report("exception", traceback.format_exc(-4))
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations=dict(sorted(self._world.counts.items())),
            faults={self.plan.fault: 1} if self.plan.fault else {},
            violations=self.all_violations()[:_VIOLATIONS_MAX],
            reached=self.cluster.counters(),
            nodes=len(self.cluster.machines),
            figures={name: round(value, 2) for name, value in self._figures.items()},
        )

    def _boot(self) -> None:
        self._world.note(KIND_FAULT, repr(self.plan))
        for number in self.cluster.machines:
            self.cluster.start(number)
        self._wait(self._is_ready, "the cluster did not start")
        operator = Operator(self.cluster)
        changes = [
            partial(operator.set_bucket, BUCKET, conflicts=self.plan.conflicts),
            partial(operator.set_bucket, JOBS_BUCKET, conflicts="none", placement="together"),
            partial(operator.set_bucket, audit.GROUPS_BUCKET, conflicts="none"),
        ]
        if not self.plan.fault:
            Spares(self.cluster).add("spare", max(self.plan.shape))
            changes.append(
                partial(operator.order, lambda node, done: node.admin.auto_replace.set_delay(REPLACEMENT_DELAY_S, done))
            )
        for change in changes:
            change()
            self._wait(lambda: not operator.pending and self._is_ready(), "a setting was not changed")
        self._finish(audit.prepare(self._world, "dynamodb" in self.plan.kinds))
        # The nodes compare their data after each change of the ring. A group's first voter takes the lead back from
        # whoever began, so that most groups enter the peak with their lasting leader.
        self._advance(RETAKE_LEAD_AFTER_MS + 500)
        self._finish(audit.use_every_group(self._world))

    def _run_load(self) -> None:
        plan, world, crowd = self.plan, self._world, self._crowd
        self._patient.start()
        capacity_per_s = self._measure_capacity()
        if plan.is_preconnected:
            self._meter.slow_down(1)
            count = min(_PRECONNECTED_MAX, int(plan.factor * capacity_per_s * crowd.timeout_ms / 1000))
            self._finish(crowd.preconnect(count))
            self._meter.slow_down(plan.slowdown)
        self._offer("calm", CALM_SHARE * capacity_per_s, _CALM_MS)
        peak_began_ms = world.now_ms()
        terms = self._terms()
        fault_ends_ms = self._schedule_fault()
        used_us = dict(self.loop.used_us)
        self._offer("peak", plan.factor * capacity_per_s, plan.peak_ms)
        peak_ended_ms = world.now_ms()
        busiest_us = max(used - used_us.get(process, 0) for process, used in self.loop.used_us.items())
        all_clear_ms = max(peak_ended_ms, fault_ends_ms)
        self._offer("calm", CALM_SHARE * capacity_per_s, all_clear_ms - peak_ended_ms + RECOVERY_MS_MAX + 1_000)
        has_backlog = crowd.unanswered > CALM_SHARE * capacity_per_s / 2
        recovery_ms = partial(goodput.recovery_ms, crowd_gone_ms=peak_ended_ms + crowd.timeout_ms)
        if has_backlog or recovery_ms(crowd.attempts, all_clear_ms, world.now_ms()) > RECOVERY_MS_MAX:
            self._offer("calm", CALM_SHARE * capacity_per_s, _LATE_RECOVERY_MS)
        ended_ms = world.now_ms()
        self._drain()
        attempts = crowd.attempts
        self._figures |= {
            "factor": plan.factor,
            "timeout_ms": crowd.timeout_ms,
            "capacity_per_s": capacity_per_s,
            "served_before": goodput.served_share(attempts, peak_began_ms - _CALM_MS, peak_began_ms - _CALM_MS / 2),
            "served_in_peak": goodput.served_share(attempts, peak_began_ms, peak_ended_ms),
            "busiest_core": busiest_us / 1000 / plan.peak_ms,
            "goodput": goodput.served_per_s(attempts, peak_ended_ms - MEASURED_MS, peak_ended_ms) / capacity_per_s,
            "recovery_ms": recovery_ms(attempts, all_clear_ms, ended_ms),
            "patient_wait_ms": max(self._patient.waits_ms.values()),
        }
        self._judge_service()
        if not plan.fault:
            self._judge_stability(terms)

    def _measure_capacity(self) -> float:
        """Return the highest goodput of a few numbers of clients. Raises the timeout if a lone request is too slow."""
        world, crowd = self._world, self._crowd
        crowd.timeout_ms = COMMAND_WAIT_MS_MAX
        rates: list[float] = []
        for clients in _CLIENTS_PER_NODE:
            crowd.attempts.clear()
            began_ms = world.now_ms()
            running = world.running
            for _ in range(clients * len(self._targets)):
                world.start(crowd.repeat(_CAPACITY_STEP_MS))
            self._wait(lambda running=running: world.running <= running, "a request was never answered")  # type: ignore[misc]
            if not rates:
                latencies_ms = sorted([one.ended_ms - one.sent_ms for one in crowd.attempts])
                crowd.timeout_ms = max(self.plan.timeout_ms, round(4 * latencies_ms[len(latencies_ms) // 2]))
            ended_ms = max(one.ended_ms for one in crowd.attempts)
            rates.append(goodput.served_per_s(crowd.attempts, began_ms, ended_ms + 1))
            if max(one.ended_ms - one.sent_ms for one in crowd.attempts) > crowd.timeout_ms / 2:
                break  # More clients would be a peak.
        return max(rates)

    def _offer(self, phase: str, per_s: float, duration_ms: float) -> None:
        self._world.note(KIND_FAULT, f"PHASE {phase}: {per_s:.0f} requests a second")
        self._world.start(self._crowd.arrive(per_s, duration_ms))
        self._advance(duration_ms)

    def _schedule_fault(self) -> float:
        """Return when the fault will end, or 0 if the run has none."""
        if not self.plan.fault:
            return 0
        workers = self._rng.choice(self._hosts)
        length_ms = self._rng.choice(faults.LENGTHS_MS)
        delay_ms = self._rng.uniform(0, max(0.0, self.plan.peak_ms - length_ms))

        def inject() -> None:
            self._world.note(KIND_FAULT, f"FAULT {self.plan.fault} of {workers} for {length_ms} ms")
            faults.inject(self.cluster, self._rng, self.plan.fault, workers, length_ms)

        self.loop.after_ms(delay_ms, inject)
        return self._world.now_ms() + delay_ms + length_ms

    def _drain(self) -> None:
        self._patient.is_stopping = True
        self._wait(lambda: not self._world.running, "a request was never answered")
        self._patient.disconnect()
        self._crowd.disconnect()
        try:
            self._wait(lambda: not self._leftovers(), "", ABANDONED_MS_MAX)
        except Stuck:
            self._ledger.report("drain", f"{ABANDONED_MS_MAX} ms after the last client has left: {self._leftovers()}")

    def _leftovers(self) -> dict[str, int]:
        found: dict[str, int] = {}
        for number, (redis, http, ports) in self._front_ends.servers.items():
            node = self.cluster.machines[number].node
            assert node is not None
            held = {
                "sockets": sum(len(port.sockets) for port in ports.values()),
                "connections": len(redis.connections) + len(http.clients),
                "requests in flight": node.load.in_flight + redis.queue.in_flight,
                "bytes of clients": node.load.memory.held_bytes + node.load.in_flight_bytes,
            }
            found |= {f"{what} at n{number}": amount for what, amount in held.items() if amount}
        return found

    def _check_abandoned_sockets(self) -> None:
        """Check that the connections of departed clients do not pile up, with the requests that they hold."""
        closed_us = [socket.closed_by_client_us for port in self._front_ends.ports() for socket in port.sockets]
        age_ms = (self.loop.now_us - min(filter(None, closed_us), default=self.loop.now_us)) / 1000
        if self._figures.get("abandoned_ms", 0) <= ABANDONED_MS_MAX < age_ms:
            self._ledger.report("drain", f"a node has kept a connection for {age_ms:.0f} ms after its client closed it")
        self._figures["abandoned_ms"] = max(age_ms, self._figures.get("abandoned_ms", 0))

    def _judge_service(self) -> None:
        figures = self._figures
        is_overloaded = (
            figures["busiest_core"] >= _BUSY_SHARE and figures["served_in_peak"] < goodput.FULL_SERVICE_SHARE
        )
        figures["overloaded"] = is_overloaded
        if is_overloaded and not self.plan.fault and figures["goodput"] < GOODPUT_SHARE_MIN:
            self._ledger.report("goodput", f"goodput in the peak was {figures['goodput']:.2f} of that at capacity")
        if figures["served_before"] >= goodput.FULL_SERVICE_SHARE and figures["recovery_ms"] > RECOVERY_MS_MAX:
            self._ledger.report("recovery", f"full service took at least {figures['recovery_ms']} ms to return")

    def _judge_stability(self, terms: dict[tuple[int, ...], Ballot]) -> None:
        for voters, term in self._terms().items():
            if voters in terms and term != terms[voters] and not self._is_take_back(voters, terms[voters], term):
                self._ledger.report("leader", f"the group {voters} went from the term {terms[voters]} to {term}")
        if self.cluster.counters().get("auto_replacements"):
            self._ledger.report("replacement", "a host was replaced, although it was only busy")
        for client, waited_ms in self._patient.waits_ms.items():
            if waited_ms > PATIENT_WAIT_MS_MAX + OUTWAITED_FACTOR * self._crowd.timeout_ms:
                self._ledger.report("patient", f"{client} waited {waited_ms:.0f} ms for one reply")

    def _is_take_back(self, voters: tuple[int, ...], old: Ballot, new: Ballot) -> bool:
        """True if the preferred leader has replaced another in one step. It does so once it has caught up."""
        node = self.cluster.machines[new.proposer].node
        assert node is not None
        preferred = node.consensus.groups.preferred_leader(voters) or node.view.leaders.in_order(voters)[0]
        return old.proposer != preferred == new.proposer and new.round == old.round + 1

    def _terms(self) -> dict[tuple[int, ...], Ballot]:
        """Return the highest term of each replica group that has a leader."""
        terms: dict[tuple[int, ...], Ballot] = {}
        for machine in self.cluster.machines.values():
            for voters, group in machine.node.consensus.groups.groups.items() if machine.node else ():
                if group.leader is not None:
                    terms[voters] = max(group.tail.promised, terms.get(voters, group.tail.promised))
        return terms

    def _is_ready(self) -> bool:
        cluster = self.cluster
        nodes = [machine.node for machine in cluster.machines.values()]
        is_whole = cluster.whole() and cluster.ring.transition is None
        return is_whole and all(
            node is not None and not (node.peers.unusable() or node.unready_reason()) for node in nodes
        )

    def _finish(self, client: Operation[None]) -> None:
        running = self._world.running
        self._world.start(client)
        self._wait(lambda: self._world.running == running, "a healthy cluster kept refusing a request")

    def _advance(self, duration_ms: float) -> None:
        end_us = self.loop.now_us + int(1000 * duration_ms)
        while self.loop.now_us < end_us:
            self.loop.run_until(min(end_us, self.loop.now_us + 5_000 * _STEP_MS))
            self._front_ends.open_ports()
            self._check_abandoned_sockets()

    def _wait(self, condition: Callable[[], bool], problem: str, limit_ms: float = _WAIT_LIMIT_MS) -> None:
        ends_ms = self._world.now_ms() + limit_ms
        while not condition():
            if self._world.now_ms() > ends_ms:
                raise Stuck(problem)
            self._advance(_STEP_MS)
