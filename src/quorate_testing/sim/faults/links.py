"""Injects link faults: blocks in one or both directions, flapping, delay, loss, duplication and reordering."""

from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector


class LinkFaults:
    """Injects link faults. Each injector returns a description of its fault."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene

    def injectors(self) -> dict[str, Injector]:
        found: dict[str, Injector] = {
            "partition": self._inject_partition,
            "one way": self._block_one_way,
            "isolate": self._isolate_node,
            "reset": self._reset_connection,
            "slow link": self._delay_one_link,
            "slow node": self._delay_one_node,
            "loss": self._inject_frame_loss,
            "duplication": self._inject_duplication,
            "reordering": self._inject_reordering,
            "ring": self._allow_only_neighbours,
            "bridge": self._split_with_bridge,
            "flap": self._flap_links,
        }
        return {kind: self._unless_single_node(inject) for kind, inject in found.items()}

    def _unless_single_node(self, inject: Injector) -> Injector:
        """Skip the fault while the cluster has only one node, and so no links."""
        return lambda fault: inject(fault) if len(self._fault_context.cluster.present_machines()) > 1 else ""

    def heal(self) -> None:
        """Unblock all links, and reset their delay and loss."""
        network = self._fault_context.cluster.network
        for (source, target), link in network.links.items():
            if link.blocked:
                network.unblock(source, target)
            link.recover()

    def _block_links(self, pairs: list[tuple[int, int]], rng: SeededRng, for_ms: float | None = None) -> None:
        self._fault_context.block(pairs, fault_length_ms(rng) if for_ms is None else for_ms)

    def _inject_partition(self, fault: FaultInstance) -> str:
        """Split the cluster into two random sides."""
        rng = fault.rng
        numbers = self._fault_context.cluster.present_machines()
        side = sorted(rng.sample(numbers, 1 + rng.below(len(numbers) - 1)))
        other = [number for number in numbers if number not in side]
        self._block_links([pair for a in side for b in other for pair in ((a, b), (b, a))], rng)
        return f"{side} | {other}"

    def _isolate_node(self, fault: FaultInstance) -> str:
        rng = fault.rng
        numbers = self._fault_context.cluster.present_machines()
        alone = rng.choice(numbers)
        outgoing = rng.chance(0.7)
        incoming = not outgoing or rng.chance(0.7)
        others = [number for number in numbers if number != alone]
        pairs = [(alone, other) for other in others if outgoing] + [(other, alone) for other in others if incoming]
        self._block_links(pairs, rng)
        return f"n{alone}{' sends' if outgoing else ''}{' hears' if incoming else ''} nothing"

    def _block_one_way(self, fault: FaultInstance) -> str:
        rng = fault.rng
        source, target = rng.sample(self._fault_context.cluster.present_machines(), 2)
        self._block_links([(source, target)], rng)
        return f"n{source} ↛ n{target}"

    def _allow_only_neighbours(self, fault: FaultInstance) -> str:
        """Let each node reach only two neighbours, so that no two nodes see the same part of the cluster."""
        rng = fault.rng
        circle = rng.sample(
            self._fault_context.cluster.present_machines(), len(self._fault_context.cluster.present_machines())
        )
        size = len(circle)
        apart = [(a, b) for a in range(size) for b in range(size) if (a - b) % size not in (0, 1, size - 1)]
        self._block_links([(circle[a], circle[b]) for a, b in apart], rng)
        return f"{circle}"

    def _split_with_bridge(self, fault: FaultInstance) -> str:
        """Split the cluster into two halves, except for one node that reaches both."""
        rng = fault.rng
        numbers = rng.sample(
            self._fault_context.cluster.present_machines(), len(self._fault_context.cluster.present_machines())
        )
        bridge, rest = numbers[0], numbers[1:]
        side, other = rest[: len(rest) // 2], rest[len(rest) // 2 :]
        self._block_links([pair for a in side for b in other for pair in ((a, b), (b, a))], rng)
        return f"{side} | n{bridge} | {other}"

    def _flap_links(self, fault: FaultInstance) -> str:
        """Repeatedly block and unblock one link, or all links of one node."""
        rng = fault.rng
        first, second = rng.sample(self._fault_context.cluster.present_machines(), 2)
        whole = rng.chance(0.4)
        pairs = [
            pair
            for pair in self._fault_context.cluster.network.links
            if (first in pair if whole else set(pair) == {first, second})
        ]
        times = 2 + rng.below(12)

        def again(left: int) -> None:
            self._block_links(pairs, rng, rng.choice((50.0, 500.0, 3_000.0)) * rng.random())
            if left:
                self._fault_context.undo_later(rng.uniform(50.0, 3_000.0), lambda: again(left - 1))

        again(times)
        return f"n{first} {'and all others' if whole else f'and n{second}'}, {times} times"

    def _reset_connection(self, fault: FaultInstance) -> str:
        rng = fault.rng
        first, second = rng.sample(self._fault_context.cluster.present_machines(), 2)
        self._fault_context.cluster.network.reset(first, second)
        return f"n{first}, n{second}"

    def _degrade_links(self, rng: SeededRng, pairs: list[tuple[int, int]], **condition: float) -> None:
        """Set attributes of these links for a while."""
        links = [self._fault_context.cluster.network.links[pair] for pair in pairs]
        for link in links:
            for name, value in condition.items():
                setattr(link, name, value)

        def recover() -> None:
            for link in links:
                link.recover()

        self._fault_context.undo_later(fault_length_ms(rng), recover)

    def _delay_one_link(self, fault: FaultInstance) -> str:
        rng = fault.rng
        source, target = rng.sample(self._fault_context.cluster.present_machines(), 2)
        mean_ms = rng.choice((5.0, 50.0, 400.0))
        self._degrade_links(rng, [(source, target)], delay_mean_ms=mean_ms)
        return f"n{source} → n{target}, {mean_ms} ms"

    def _delay_one_node(self, fault: FaultInstance) -> str:
        rng = fault.rng
        slow = rng.choice(self._fault_context.cluster.present_machines())
        mean_ms = rng.choice((5.0, 50.0, 400.0))
        self._degrade_links(
            rng, [pair for pair in self._fault_context.cluster.network.links if slow in pair], delay_mean_ms=mean_ms
        )
        return f"n{slow}, {mean_ms} ms"

    def _inject_frame_loss(self, fault: FaultInstance) -> str:
        rng = fault.rng
        share = rng.choice((0.01, 0.1, 0.5))
        self._degrade_links(rng, list(self._fault_context.cluster.network.links), loss=share)
        return f"{share:.0%} of all frames"

    def _inject_duplication(self, fault: FaultInstance) -> str:
        rng = fault.rng
        share = rng.choice((0.02, 0.2))
        self._degrade_links(rng, list(self._fault_context.cluster.network.links), duplication=share)
        return f"{share:.0%} of all frames"

    def _inject_reordering(self, fault: FaultInstance) -> str:
        rng = fault.rng
        share = rng.choice((0.05, 0.5))
        self._degrade_links(rng, list(self._fault_context.cluster.network.links), reordering=share, delay_mean_ms=5.0)
        return f"{share:.0%} of all frames"
