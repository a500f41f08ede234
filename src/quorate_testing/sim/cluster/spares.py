"""Simulated spare hosts. Until a plan adds them, they have no process, and only announce themselves."""

from functools import partial

from quorate.base.limits import CANDIDACY_INTERVAL_MS
from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.metadata.messages import Candidacy
from quorate.metadata.workers import worker_name
from quorate_testing.sim.base.layout import make_member
from quorate_testing.sim.cluster.cluster import Cluster

_ROUNDS_PER_ANNOUNCEMENT = 3
_START_MS = 300


class Spares:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._last_number = 500
        self.waiting: dict[str, list[Candidacy]] = {}
        """The workers of each spare. Remove a spare to silence it."""

    def add(
        self, name: str, workers: int, zone: str = "zone0", region: str = "", room_bytes: int | None = None
    ) -> None:
        self.waiting[name] = []
        for index in range(1, workers + 1):
            self._last_number += 1
            own = make_member(self._last_number, region)
            fields = {field: getattr(own, field) for field in Candidacy.__struct_fields__ if hasattr(own, field)}
            fields |= {"name": worker_name(name, index) if workers > 1 else name, "host": name, "zone": zone}
            self.waiting[name].append(
                Candidacy(**fields, software="", engine="", spare_workers=workers, room_bytes=room_bytes)
            )
        self._announce(name)

    def start_when_added(self) -> None:
        """Give each new member a machine, in a run that has no simulated operator to do that."""
        cluster = self._cluster

        def start(before: Transition | None, ring: StagedRing) -> None:
            for member in ring.members:
                if member.number not in cluster.machines:
                    cluster.add(member, cluster.rings.newest.value)
                    cluster.loop.after_ms(_START_MS, partial(cluster.start, member.number))

        cluster.rings.on_newest.append(start)

    def _announce(self, name: str) -> None:
        machines = self._cluster.machines.values()
        if name not in self.waiting or any(machine.own.id == self.waiting[name][0].id for machine in machines):
            self.waiting.pop(name, None)
            return
        for machine in machines:
            if machine.node is not None and machine.process is not None:
                for worker in self.waiting[name]:
                    machine.process.call_soon(partial(machine.node.on_candidacy, worker, lambda reply: None))
        self._cluster.loop.after_ms(_ROUNDS_PER_ANNOUNCEMENT * CANDIDACY_INTERVAL_MS, partial(self._announce, name))
