"""The checker of strict serializability, on histories that are written by hand or made by a serial execution."""

from __future__ import annotations

import random
from itertools import permutations

import pytest

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome
from quorate_testing.sim.transactions.appends import after_blackout
from quorate_testing.sim.transactions.serializability import Append, Read, Transaction, anomalies


def did(*steps: Append | Read, at: tuple[int, int] = (0, 10), outcome: Outcome = OK) -> Transaction:
    return Transaction([*steps], *at, outcome)


def saw(key: str, *elements: int) -> Read:
    return Read(key, elements)


LATER = (20, 30)
LAST = (40, 50)
X1, X2, Y1, Y2 = Append("x", 1), Append("x", 2), Append("y", 1), Append("y", 2)

CORRECT = {
    "nothing": [],
    "one after the other": [did(X1, Y1), did(saw("x", 1), Y2, at=LATER), did(saw("y", 1, 2), at=LAST)],
    "a concurrent read misses a write": [did(X1), did(saw("x"))],
    "a read ends when a write does": [did(X1), did(saw("x"), at=(10, 20))],
    "own appends": [did(saw("x"), X1, saw("x", 1), X2, saw("x", 1, 2))],
    "unknown and never done": [did(X1, Y1, outcome=UNKNOWN), did(saw("x"), saw("y"), at=LATER)],
    "unknown and done late": [did(X1, outcome=UNKNOWN), did(saw("x"), at=LATER), did(saw("x", 1), at=LAST)],
    "the reads of a refused EXEC": [did(X1), did(saw("x"), Y1, at=LATER, outcome=FAILED)],
    "the reads of an EXEC that was not done": [did(X1), did(saw("x"), Y1, at=LATER, outcome=UNKNOWN)],
}

INCORRECT = {
    "write cycle": ("cycle", [did(X1, Y1), did(X2, Y2), did(saw("x", 1, 2), saw("y", 2, 1), at=LATER)]),
    "circular reads": ("cycle", [did(X1, saw("y", 1)), did(Y1, saw("x", 1))]),
    "half a transaction": ("cycle", [did(X1, Y1), did(saw("x", 1), saw("y"))]),
    "half of an unknown one": ("cycle", [did(X1, Y1, outcome=UNKNOWN), did(saw("x", 1), saw("y"), at=LATER)]),
    "write skew": ("cycle", [did(saw("x"), Y1), did(saw("y"), X1)]),
    "lost update": ("cycle", [did(saw("x"), X1), did(saw("x"), X2)]),
    "long fork": ("cycle", [did(X1), did(Y1), did(saw("x", 1), saw("y")), did(saw("x"), saw("y", 1))]),
    "stale read": ("cycle", [did(X1), did(saw("x"), at=LATER)]),
    "lost write": ("cycle", [did(X1), did(X2, at=LATER), did(saw("x", 2), at=LAST)]),
    "writes against real time": ("cycle", [did(X1), did(X2, at=LATER), did(saw("x", 2, 1), at=(0, 50))]),
    "a read goes back": ("cycle", [did(X1, outcome=UNKNOWN), did(saw("x", 1)), did(saw("x"), at=LATER)]),
    "a read of the future": ("cycle", [did(saw("x", 1)), did(X1, at=LATER, outcome=UNKNOWN)]),
    "a watched key had changed": (
        "cycle",
        [did(X1), did(saw("x"), Y1, at=LATER, outcome=UNKNOWN), did(saw("y", 1), at=LAST)],
    ),
    "refused and done": ("aborted read", [did(X1, outcome=FAILED), did(saw("x", 1))]),
    "between two appends": ("intermediate read", [did(X1, X2), did(saw("x", 1))]),
    "appends apart": ("torn write", [did(X1, Append("x", 3)), did(X2), did(saw("x", 1, 2, 3))]),
    "done twice": ("duplicate", [did(X1), did(saw("x", 1, 1))]),
    "never written": ("garbage", [did(saw("x", 7))]),
    "two orders": ("incompatible order", [did(X1), did(X2), did(saw("x", 1)), did(saw("x", 2))]),
    "own append missing": ("internal", [did(X1, saw("x"))]),
    "own append too early": ("internal", [did(saw("x", 1), X1)]),
    "length of another attempt": ("wrong reply", [did(X1), did(Append("x", 2, length=1)), did(saw("x", 1, 2))]),
}


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_history_passes(name: str) -> None:
    assert anomalies(CORRECT[name]) == []


@pytest.mark.parametrize("name", INCORRECT)
def test_the_checker_finds_each_kind_of_anomaly(name: str) -> None:
    kind, history = INCORRECT[name]
    assert kind in [anomaly.kind for anomaly in anomalies(history)]


def test_a_dependency_cycle_is_reported_without_unrelated_transactions() -> None:
    bystanders = [did(Append("z", number), at=(11, 12)) for number in range(1, 30)]
    (anomaly,) = anomalies([did(X1), *bystanders, did(saw("x"), at=LATER)])
    assert "append 1 to x" in anomaly.evidence and "x is []" in anomaly.evidence and "to z" not in anomaly.evidence


def _has_a_serial_order(history: list[Transaction]) -> bool:
    def explains(order: tuple[Transaction, ...]) -> bool:
        lists: dict[str, tuple[int, ...]] = {"x": (), "y": ()}
        for place, transaction in enumerate(order):
            if any(later.outcome == OK and later.ended_us < transaction.began_us for later in order[place:]):
                return False
            for step in transaction.steps:
                if isinstance(step, Append):
                    lists[step.key] += (step.element,)
                elif step.elements != lists[step.key]:
                    return False
        return True

    known = sum(one.outcome == OK for one in history)
    return any(
        explains(order)
        for size in range(known, len(history) + 1)
        for order in permutations(history, size)
        if sum(one.outcome == OK for one in order) == known
    )


def _history_of_a_faulty_store(rng: random.Random) -> list[Transaction]:
    """Writes are in order, but replies are lost, reads may be stale, and times are random."""
    lists: dict[str, tuple[int, ...]] = {"x": (), "y": ()}
    history = []
    for number in range(4):
        steps: list[Append | Read] = []
        outcome: Outcome = UNKNOWN if rng.random() < 0.2 else OK
        for place, key in enumerate(rng.choices("xy", k=2)):
            if outcome == UNKNOWN or rng.random() < 0.5:
                steps.append(Append(key, 1 + 2 * number + place))
                lists[key] += (1 + 2 * number + place,) if outcome == OK or rng.random() < 0.7 else ()
            else:
                steps.append(Read(key, lists[key][: -1 if rng.random() < 0.2 else None]))
        began = 3 * number + rng.randrange(12)
        history.append(Transaction(steps, began, began + rng.randrange(12), outcome))
    return [*history, did(*(Read(key, elements) for key, elements in lists.items()), at=(100, 101))]


@pytest.mark.extended
def test_the_checker_agrees_with_a_search_of_all_orders() -> None:
    rng, verdicts = random.Random(1), []
    for _ in range(1_000):
        history = _history_of_a_faulty_store(rng)
        verdicts.append(_has_a_serial_order(history))
        assert verdicts[-1] == (not anomalies(history)), "\n".join(map(str, history))
    assert 200 < sum(verdicts) < 800


@pytest.mark.parametrize(
    ("is_allowed", "history"),
    [
        (True, [did(X1), did(saw("x", 1))]),
        (False, [did(X1, at=LATER)]),
        (False, [did(X1, Y1)]),
        (False, [did(X1), did(saw("x", 1), Y1, Append("z", 1)), did(saw("y", 1), saw("z", 1), at=LAST)]),
    ],
    ids=["one key", "afterwards", "two keys", "read by a transaction on two keys"],
)
def test_the_checker_allows_only_the_losses_that_a_blackout_may_cause(
    is_allowed: bool, history: list[Transaction]
) -> None:
    assert (not anomalies(after_blackout([*history, did(saw("x"), at=LAST)], 15))) == is_allowed
