"""A simulation whose requests and faults come from a test."""

import msgspec

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.store import Admin
from quorate.values.requests import PutRequest
from quorate_testing.sim.run import SimOptions, Simulation

BUCKET = b"carts"


class ScriptedSimulation:
    """A simulation without clients or faults of its own, with methods to script them."""

    def __init__(self, seed: int = 1, batches: bool = False, **options: object) -> None:
        """With `batches`, even single requests are batched."""
        self.simulation = Simulation(seed, SimOptions(**options))  # type: ignore[arg-type]
        self.cluster = self.simulation.cluster
        self.cluster.options = msgspec.structs.replace(self.cluster.options, batch_requests_min=1 if batches else 2)
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.until_connected()
        self.until_filled()

    def until_connected(self) -> None:
        assert self.simulation.wait_until(self.cluster.whole, 10_000)

    def until_filled(self) -> None:
        """Run until every node's copies can be read."""
        assert self.simulation.wait_until(lambda: not self.cluster.bootstrap(), 20_000)

    def advance_ms(self, milliseconds: float) -> None:
        self.simulation.advance(milliseconds)

    def wait_until_reachable(self, node: int, peer: int) -> None:
        machine = self.cluster.machines[node]
        assert self.simulation.wait_until(
            lambda: machine.ready and machine.node is not None and machine.node.reachable(peer), 5_000
        )

    def wait_until_pair_connected(self, first: int, second: int) -> None:
        transports = [self.cluster.network.transport_of(number) for number in (first, second)]
        assert self.simulation.wait_until(
            lambda: transports[0].connected(second) and transports[1].connected(first), 5_000
        )

    def put(self, node: int, key: bytes, value: bytes, **fields: object) -> list[PutResult | Failure]:
        store = self.cluster.machines[node].node
        assert store is not None
        answers: list[PutResult | Failure] = []
        store.put(PutRequest(BUCKET, key, value, **fields), answers.append)  # type: ignore[arg-type]
        return answers

    def get(self, node: int, key: bytes, r: int = 0) -> GetResult:
        store = self.cluster.machines[node].node
        assert store is not None
        answers: list[GetResult | Failure] = []
        store.get(GetRequest(BUCKET, key, r, 500), answers.append)
        self.advance_ms(1_000)
        assert len(answers) == 1 and isinstance(answers[0], GetResult), answers
        return answers[0]

    def copies(self, key: bytes, value: bytes) -> int:
        """Return the number of disks that hold the value as durably as the bucket requires."""
        stored_key = self.cluster.locate(BUCKET, key)
        dots = [dot for dot, sibling in self.cluster.observer.dots[stored_key].items() if sibling.value == value]
        assert len(dots) == 1
        return self.cluster.copies.count(stored_key, dots[0], strict=False)

    def wait_for_answer(self, answers: list[PutResult | Failure]) -> PutResult | Failure:
        self.advance_ms(1_500)
        (answer,) = answers
        return answer

    def set_bucket(self, **changes: str) -> None:
        store = self.cluster.machines[1].node
        assert store is not None
        answers: list[Admin | Failure] = []
        store.admin.set_bucket(BUCKET, changes, answers.append)
        self.advance_ms(1_500)
        assert isinstance(answers[0], Admin)

    def replicas(self, key: bytes) -> tuple[int, ...]:
        return self.cluster.replicas(self.cluster.locate(BUCKET, key))

    def key_without_replica(self, node: int) -> bytes:
        return next(key for key in (b"key %d" % number for number in range(99)) if node not in self.replicas(key))

    def heal(self, but: int = 0) -> None:
        """Open all links, and wait until all nodes (except `but`) are connected."""
        for (source, target), link in self.cluster.network.links.items():
            if link.blocked:
                self.cluster.network.unblock(source, target)
        self.advance_ms(3_000)
        assert but or self.cluster.whole()

    def cut_off(self, node: int) -> None:
        for other in self.cluster.machines:
            if other != node:
                self.cluster.network.block(node, other)
                self.cluster.network.block(other, node)
        self.advance_ms(4_000)
