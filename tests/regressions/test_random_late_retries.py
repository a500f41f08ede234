"""Random partitions, retries and long chains of updates. A replaced value stays away, and no other is lost."""

import random

import pytest

from quorate.core.record_types import EMPTY_CONTEXT
from quorate.core.store import GetResult, PutResult
from tests.regressions.test_retry_outlives_its_name import KEY, KINDS, Split


class History(Split):
    def __init__(self, seed: int, conflicts: str, blind: bool) -> None:
        super().__init__(conflicts)
        self.rng, self.blind = random.Random(seed), blind
        self.keeps_all = conflicts == "siblings" and not blind
        self.acknowledged, self.replaced, self.maybe_replaced = set(), set(), set()
        self.operation, self.has_deleted = 0, False
        self.retries, self.log = [], []
        self.prefix = 0 if seed % 2 else 18  # Even seeds begin with a full list.
        for ports in self.ports.values():
            ports.skew_ms = 20_000 + self.rng.choice([0, 0, 5_000, 20_000])

    def attempt(self, node: int, read: set[bytes], **request) -> None:
        value = b"" if request["delete"] else b"%d" % request["operation"]
        result = self.put(node, KEY, value, **request)
        self.maybe_replaced |= read
        self.has_deleted |= request["delete"]
        if isinstance(result, PutResult):
            self.replaced |= read
            self.acknowledged |= {value} - {b""}
        self.log.append((node, request["operation"], value, read, request.get("age_ms"), getattr(result, "kind", "ok")))

    def write(self, node: int, is_retried: bool) -> None:
        rng, found = self.rng, self.get(node, KEY, r=1)
        context, read = None if self.blind else EMPTY_CONTEXT, set()
        if isinstance(found, GetResult) and not (is_retried and rng.random() < 0.4):
            context, read = found.context, {one.value for one in found.siblings}
        self.operation += 1
        request = {"context": context, "operation": self.operation, "w": rng.choice([1, 2]) if is_retried else 1}
        request["delete"] = bool(read) and rng.random() < 0.03
        if is_retried:
            self.retries.append((self.world.now_ms, read, request))
        self.attempt(node, read, **request)

    def retry_one(self, index: int) -> None:
        began_ms, read, request = self.retries[index]
        age_ms = int(self.world.now_ms - began_ms) + 2
        self.attempt(self.rng.randint(1, 5), read, **request, repeated=True, age_ms=age_ms)

    def step(self) -> None:
        rng = self.rng
        node, draw = rng.randint(1, 5), rng.random()
        if draw < 0.55:
            self.write(node, True)
            if rng.random() < 0.7:
                self.retry_one(-1)
            for _ in range(rng.choice([0, 1, 22])):
                self.write(node, False)
        elif draw < 0.7 and self.retries:
            self.retry_one(rng.randrange(len(self.retries)))
        elif draw < 0.85:
            self.write(node, False)
        elif draw < 0.96:
            self.repartition()
        else:
            self.world.run(20)
            self.kill(node)
            self.come_back(node)
            self.log.append(("restart", node))

    def repartition(self) -> None:
        self.heal()
        self.world.run(self.rng.choice([0, 0, 600]))
        count = self.rng.choice([2, 3, 5])
        sides = {node: self.rng.randrange(count) for node in self.nodes}
        for one, side in sides.items():
            for other in range(1, one):
                if side != sides[other]:
                    self.cut(one, other)
        self.world.run(20)
        self.log.append(("sides", sides))

    def faults(self, steps: int) -> dict[str, object]:
        self.heal()
        for _ in range(self.prefix):
            self.write(1, False)
        self.repartition()
        for _ in range(steps):
            self.step()
        shown = self.shown_after_heal()
        values = {value for one in shown for value in one}
        self.world.run(1_500)
        faults = {
            "returned": values & self.replaced,
            "lost": self.keeps_all and self.acknowledged - self.maybe_replaced - values,
            "empty": self.acknowledged and not values and not self.has_deleted,
            "diverged": len(shown) > 1 or len(set(self.bodies(KEY)) - {None}) > 1,
        }
        return {name: fault for name, fault in faults.items() if fault}


@pytest.mark.parametrize("seed", [*range(12), 329])
@pytest.mark.parametrize("blind", [False, True])
@pytest.mark.parametrize("conflicts", KINDS)
def test_random_history(conflicts: str, blind: bool, seed: int) -> None:
    history = History(seed, conflicts, blind)
    assert not history.faults(7 if seed < 12 else 12), history.log
