"""A cluster with transfers between accounts, of which a test can lose one half."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.interface.store import NO_REMEDY, Remedy
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from tests.unit.bootstrap_cluster import set_bucket
from tests.unit.cluster_client import server_of
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.register_cluster import cut_off, lose
from tests.unit.transaction_cluster import Client

EU = (1, 3, 5)
ACCEPT = Remedy(accept_partial_transactions=True)


class TransferCluster(MembershipCluster):
    """The buckets `b`, `c` and `locks` have conflicts=none. Only `locks` is never part of a transaction."""

    def __init__(self, size: int = 6, regions: Sequence[str] = ("eu", "us"), **more: Any) -> None:
        super().__init__(size, regions=regions, **more)
        self.world.run(2_000)
        for name in (b"b", b"c", b"locks"):
            set_bucket(self, name, conflicts="none")
            self.until_steady()
        for key in ("b:x", "b:y", "c:y", "locks:a"):
            assert self.do(1, "SET", key, 100) == b"OK"
        self.world.run(500)

    def run_until(self, condition: Callable[[], bool], what: str = "a reply comes", *more: Any, **how: Any) -> None:
        super().run_until(condition, what, *more, **how)

    def server(self, node: int) -> Any:
        return server_of(self, node)

    def do(self, node: int, *words: Any) -> Any:
        return Client(self, node).call(*words)

    def transfer(self, target: str = "b:y") -> None:
        assert isinstance(Client(self, 1).multi([("DECRBY", "b:x", 30), ("INCRBY", target, 30)]), list)
        self.world.run(FORGET_AFTER_MS + 1_000)

    def tear(self, lost: Sequence[int] = EU, target: str = "b:y", arrives: str = "b:x") -> None:
        """Leave half of a transfer behind. Only the members in `lost` commit it. A later write then copies the key
        `arrives` to the other members, and the members in `lost` fail for good."""
        cut_off(self, lost)
        self.transfer(target)
        for number in lost:
            hints = self.nodes[number].storage.hints
            hints.by_replica.clear()
            data = self.engines[number].data
            for key in [key for key in data if key[0] == Space.HINTS]:
                del data[key]
        self.heal()
        self.world.run(10)
        assert isinstance(self.do(1, "INCRBY", arrives, 0), int)
        self.world.run(300)
        lose(self, lost)

    def force(self, lost: Sequence[int] = EU, remedy: Remedy = NO_REMEDY, node: int = 2) -> Any:
        names = [f"n{number}" for number in lost]
        return self.call(lambda reply: self.nodes[node].force(names, reply, remedy=remedy))

    def balances(self, *keys: str) -> list[int | None]:
        self.until_steady()
        return [None if (value := self.do(2, "GET", key)) is None else int(value) for key in keys]


def buckets_named_in(refusal: Any) -> list[str]:
    assert isinstance(refusal, Failure) and refusal.kind == "caller", refusal
    assert "--accept-partial-transactions" in refusal.message
    return [name for name in ("b", "c", "locks", "copy") if f"'{name}'" in refusal.message]
