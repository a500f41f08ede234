"""Writes single keys at chosen moments around a bucket change, and checks whether each survives as it should."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.store import Admin
from quorate.node.node import Node
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import ChangeElements, DataWrite, PutRequest
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.operator import Operator, Reply

OTHER_BUCKETS: Final = 8
"""Extra buckets that are deleted in each round."""
ANSWERED_WITHIN_MS: Final = 250
"""A write that takes longer may overlap the bucket change that should remove it, so its key is not checked."""
CLOSED_BUCKET_WRITE_DELAYS_MS: Final = (5.0, 20.0, 80.0)
"""Possible maximum delays of a write to a *closed* bucket: a deleted one whose entry is being removed from the
ring. How long a bucket stays closed varies by seed.
"""

WaitFor = Callable[[Callable[[], bool], str], None]
"""Called as wait(condition, message). The message is reported if the condition never holds."""


class SingleKeyChecker:
    """Writes single keys around a bucket change, and later checks which of them have survived."""

    def __init__(self, cluster: Cluster, operator: Operator, rng: SeededRng) -> None:
        self._cluster = cluster
        self._operator = operator
        self._rng = rng
        self._expected_values: dict[tuple[bytes, bytes], list[bytes]] = {}
        """(bucket, key) → the values that it must hold."""
        self._deleted_buckets: list[bytes] = []
        """Deleted buckets that have not been written again."""
        cluster.rings.on_newest.append(lambda *_: self._write_to_closed_buckets())

    def write_alone(self, members: list[int], bucket: bytes, key: bytes, stays: bool) -> None:
        """Write one key with w=1 at each of these members. The keys must survive if `stays`, or else vanish."""
        for number in members:
            self._write(number, PutRequest(bucket, b"%b at %d" % (key, number), b"v", w=1), [b"v"] * stays)

    def increment_before_partition(self, members: list[int], bucket: bytes, round_: int) -> None:
        """Increment a counter at each of these members before it is cut off. The bucket change must delete
        the count."""
        for number in members:
            self._write(number, _increment_request(bucket, round_, number, 100, 0), [])

    def increment_while_isolated(self, members: list[int], bucket: bytes, round_: int) -> None:
        """Increment the same counters again after the bucket change, with w=1. Only this increment may remain."""
        for number in members:
            request = _increment_request(bucket, round_, number, 1, 1)
            if self._expected_values.pop((bucket, request.key), None) is not None:
                self._write(number, request, [b"1"])

    def delete_other_buckets(self, round_: int, wait: WaitFor) -> None:
        """Write one key to each of several extra buckets, and delete the buckets.

        The keys must not reappear when the buckets' entries are removed from the ring.
        """
        names = [b"other %d.%d" % (round_, index) for index in range(OTHER_BUCKETS)]
        in_doubt: list[bytes] = []

        def write(name: bytes, node: Node, reply: Reply) -> None:
            def on_result(result: Admin | Failure) -> None:
                if isinstance(result, Admin) or result.kind != "unknown":
                    in_doubt.remove(name)
                reply(result)

            in_doubt.append(name)
            put(PutRequest(name, b"old", b"v"), node, on_result)

        for name in names:
            self._operator.order(partial(write, name))
        wait(lambda: not self._operator.pending, "a write never completed")
        # The operator repeats a slow put at another node. The first put may then rightly take effect after the delete.
        settled = [name for name in names if name not in in_doubt]
        self._operator.order(lambda node, reply: self._delete_buckets(names, node, reply))
        wait(lambda: not self._operator.pending, "a delete never completed")
        self._deleted_buckets += names
        self._expected_values.update({(name, b"old"): [] for name in settled})

    def _delete_buckets(self, names: list[bytes], node: Node, reply: Reply) -> None:
        if names[0] in self._cluster.rings.newest.metadata.bucket_epochs.buckets:
            reply(Admin())
        else:
            node.admin.delete_buckets(names, reply, 0)

    def _write_to_closed_buckets(self) -> None:
        cluster = self._cluster
        for name in cluster.rings.newest.metadata.bucket_epochs.closed or ():
            if name in self._deleted_buckets:
                self._deleted_buckets.remove(name)
                number, request = self._rng.choice(sorted(cluster.machines)), PutRequest(name, b"new", b"v")
                delay_ms = self._rng.uniform(0, self._rng.choice(CLOSED_BUCKET_WRITE_DELAYS_MS))
                cluster.loop.after_ms(delay_ms, partial(self._write, number, request, [b"v"]))

    def _write(self, number: int, request: DataWrite, values: list[bytes]) -> None:
        machine, loop = self._cluster.machines[number], self._cluster.loop
        node, process, began_us = machine.node, machine.process, loop.now_us
        expected = self._expected_values  # Keep this round's dict, so that a reply after the next check has no effect.

        def on_result(result: Any) -> None:
            if isinstance(result, PutResult) and (values or loop.now_us - began_us < 1000 * ANSWERED_WITHIN_MS):
                expected[request.bucket, request.key] = values

        if machine.ready and node is not None and process is not None:
            process.call_soon(lambda: node.put(request, on_result))

    def check(self, wait: WaitFor) -> list[str]:
        """Read the keys in a healthy cluster, and then stop tracking them. Returns the problems found."""
        nodes = [machine.node for machine in self._cluster.machines.values() if machine.node is not None]
        # Wait first, because an acknowledged write that is still in flight to a replica may yet leave a hint.
        wait(
            lambda: not any(map(_has_writes_to_send, nodes)),
            "hints were never delivered",
        )
        expected, self._expected_values = dict(self._expected_values), {}
        wrong: dict[str, None] = {}

        def read(name: tuple[bytes, bytes], node: Node, reply: Reply) -> None:
            def on_result(result: Any) -> None:
                if (
                    isinstance(result, GetResult)
                    and (found := [one.value for one in result.siblings]) != expected[name]
                ):
                    wrong[f"{name} holds {found} instead of {expected[name]}"] = None
                reply(Admin() if isinstance(result, GetResult) else result)

            node.get(GetRequest(*name, r=3), on_result)

        for name in expected:
            self._operator.order(partial(read, name))
        wait(lambda: not self._operator.pending, "a read never completed")
        return list(wrong)


def _increment_request(bucket: bytes, round_: int, member: int, amount: int, w: int) -> ChangeElements:
    return ChangeElements(bucket, b"count %d at %d" % (round_, member), (Change(ADD, COUNTER, amount),), w=w)


def _has_writes_to_send(node: Node) -> bool:
    return bool(node.storage.hints.backlog_by_replica or node.load.in_flight_bytes or node.storage.lone_spans.exist)


def put(request: DataWrite, node: Node, reply: Reply) -> None:
    """Send a put through the operator's interface, which retries it until it succeeds."""
    node.put(request, lambda result: reply(Admin() if isinstance(result, PutResult) else result))
