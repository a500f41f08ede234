"""All clients of the storage workload. They compete for a few hot keys, and rarely write many cold ones."""

from typing import Final

from quorate.dynamo.versions.record import VersionVector
from quorate.dynamo.versions.version_vectors import join
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.checks.availability import Availability
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.storage.client import Client
from quorate_testing.sim.storage.dispatcher import Dispatcher, Keyspace
from quorate_testing.sim.storage.element_client import KEY_NAMES as ELEMENT_NAMES
from quorate_testing.sim.storage.element_client import ElementClient, ElementHistory
from quorate_testing.sim.storage.register_client import TURNS_MS, RegisterClient, RegisterHistory
from quorate_testing.sim.storage.ttl_client import TtlClient

PACES: Final = (0.3, 0.8, 1.5, 2.0)
"""Each seed multiplies the clients' pauses by one of these factors. With short pauses, requests overlap within one
iteration of the event loop or one sync. Long pauses make a run cheap, and leave most of its time to faults.
"""

AnyClient = Client | TtlClient | ElementClient | RegisterClient


class Workload(Dispatcher):
    """Creates the clients, and starts and pauses them together."""

    def __init__(
        self,
        cluster: Cluster,
        streams: Streams,
        trace: Trace,
        keyspace: Keyspace,
        availability: Availability | None,
        *,
        clients: int,
        ttl_clients: int,
        cell_clients: int,
        register_clients: int,
    ) -> None:
        """The keyword arguments are the numbers of clients of each kind."""
        super().__init__(cluster, streams, trace, keyspace, availability)
        self.elements = ElementHistory()
        self.element_names = ELEMENT_NAMES if cell_clients else []
        self.registers = RegisterHistory(streams.stream("registers").choice(TURNS_MS))
        pace = streams.stream("workload").choice(PACES)
        first = clients + ttl_clients + 1
        self._clients: list[AnyClient] = [
            Client(number, self, streams.stream("client", number), pace) for number in range(1, clients + 1)
        ]
        self._clients += [
            TtlClient(number, self, streams.stream("keeper", number)) for number in range(clients + 1, first)
        ]
        self._clients += [
            ElementClient(first + place, place, self, self.elements, streams.stream("cells", place))
            for place in range(cell_clients)
        ]
        self._clients += [
            RegisterClient(first + cell_clients + place, self, streams.stream("register", place))
            for place in range(register_clients)
        ]

    def workload_data(self) -> WorkloadData:
        keys = [*self.keys, *self.cold_keys]
        return WorkloadData(
            self.history, self.promised, self.registers.names, lambda rng: (rng.choice(self.buckets), rng.choice(keys))
        )

    def start(self) -> None:
        self.issuing = True
        for client in self._clients:
            client.schedule_request()

    def is_quiet(self) -> bool:
        """True if all clients are paused, with no request in flight or awaiting a retry."""
        return self.resting and all(client.resting for client in self._clients)

    def resume(self) -> None:
        self.resting = False
        for client in self._clients:
            if client.resting:
                client.resting = False
                client.schedule_request()

    def promised(self) -> dict[bytes, VersionVector]:
        """Return, for each key, a clock that covers its acknowledged writes. This includes writes in flight, which may
        be acknowledged before their client knows it."""
        observer = self.cluster.observer
        clocks = {key: dict(clock) for key, clock in observer.acked_clocks().items()}
        for write in self.history.writes:
            for actor, counter in observer.dots_of(write) if write.attempts_open else ():
                clock = clocks.setdefault(write.storage_key, {})
                clock[actor] = max(clock.get(actor, 0), counter)
        for key in self.elements.keys_in_flight.values():
            for member in self.cluster.machines:
                clocks[key] = join(clocks.get(key, {}), self.cluster.copies.clock_on_disk(member, key))
        return clocks
