"""Gives the operator's orders, and waits until none of their attempts can take effect any more."""

from collections.abc import Callable

from quorate.base.failure import Failure
from quorate.interface.store import Admin
from quorate.node.node import Node
from quorate_testing.sim.bucket_generations.single_keys import WaitFor
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.operator import Operator, Reply


class Orders:
    def __init__(self, cluster: Cluster, operator: Operator, wait: WaitFor) -> None:
        self._cluster = cluster
        self._operator = operator
        self._wait = wait
        self._unanswered: list[Node] = []

    def give(self, order: Callable[[Node, Reply], None]) -> None:
        def attempt(node: Node, reply: Reply) -> None:
            def answered(result: Admin | Failure) -> None:
                self._unanswered.remove(node)
                reply(result)

            self._unanswered.append(node)
            order(node, answered)

        self._operator.order(attempt)

    def finish(self) -> None:
        """Wait for every attempt, because a slow one could still take effect after the next step."""
        machines = self._cluster.machines.values()
        self._wait(
            lambda: not self._operator.pending and not any(one.node in self._unanswered for one in machines),
            "a request around a flush or restore did not finish",
        )
