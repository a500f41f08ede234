"""The checker of strict serializability, on histories that are written by hand or made by a serial execution."""

import random
from itertools import permutations

import pytest

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome
from quorate_testing.sim.transactions.appends import after_blackout
from quorate_testing.sim.transactions.serializability import Append, Read, Transaction, find_anomalies


def make_transaction(*steps: Append | Read, at: tuple[int, int] = (0, 10), outcome: Outcome = OK) -> Transaction:
    return Transaction([*steps], *at, outcome)


def make_read(key: str, *elements: int) -> Read:
    return Read(key, elements)


LATER_INTERVAL = (20, 30)
LAST_INTERVAL = (40, 50)
X1, X2, Y1, Y2 = Append("x", 1), Append("x", 2), Append("y", 1), Append("y", 2)

SERIALIZABLE_HISTORIES = {
    "nothing": [],
    "one after the other": [
        make_transaction(X1, Y1),
        make_transaction(make_read("x", 1), Y2, at=LATER_INTERVAL),
        make_transaction(make_read("y", 1, 2), at=LAST_INTERVAL),
    ],
    "a concurrent read misses a write": [make_transaction(X1), make_transaction(make_read("x"))],
    "a read ends when a write does": [make_transaction(X1), make_transaction(make_read("x"), at=(10, 20))],
    "own appends": [make_transaction(make_read("x"), X1, make_read("x", 1), X2, make_read("x", 1, 2))],
    "unknown and never done": [
        make_transaction(X1, Y1, outcome=UNKNOWN),
        make_transaction(make_read("x"), make_read("y"), at=LATER_INTERVAL),
    ],
    "unknown and done late": [
        make_transaction(X1, outcome=UNKNOWN),
        make_transaction(make_read("x"), at=LATER_INTERVAL),
        make_transaction(make_read("x", 1), at=LAST_INTERVAL),
    ],
    "the reads of a refused EXEC": [
        make_transaction(X1),
        make_transaction(make_read("x"), Y1, at=LATER_INTERVAL, outcome=FAILED),
    ],
    "the reads of an EXEC that was not done": [
        make_transaction(X1),
        make_transaction(make_read("x"), Y1, at=LATER_INTERVAL, outcome=UNKNOWN),
    ],
}

ANOMALOUS_HISTORIES = {
    "write cycle": (
        "cycle",
        [
            make_transaction(X1, Y1),
            make_transaction(X2, Y2),
            make_transaction(make_read("x", 1, 2), make_read("y", 2, 1), at=LATER_INTERVAL),
        ],
    ),
    "circular reads": ("cycle", [make_transaction(X1, make_read("y", 1)), make_transaction(Y1, make_read("x", 1))]),
    "half a transaction": ("cycle", [make_transaction(X1, Y1), make_transaction(make_read("x", 1), make_read("y"))]),
    "half of an unknown one": (
        "cycle",
        [
            make_transaction(X1, Y1, outcome=UNKNOWN),
            make_transaction(make_read("x", 1), make_read("y"), at=LATER_INTERVAL),
        ],
    ),
    "write skew": ("cycle", [make_transaction(make_read("x"), Y1), make_transaction(make_read("y"), X1)]),
    "lost update": ("cycle", [make_transaction(make_read("x"), X1), make_transaction(make_read("x"), X2)]),
    "long fork": (
        "cycle",
        [
            make_transaction(X1),
            make_transaction(Y1),
            make_transaction(make_read("x", 1), make_read("y")),
            make_transaction(make_read("x"), make_read("y", 1)),
        ],
    ),
    "stale read": ("cycle", [make_transaction(X1), make_transaction(make_read("x"), at=LATER_INTERVAL)]),
    "lost write": (
        "cycle",
        [
            make_transaction(X1),
            make_transaction(X2, at=LATER_INTERVAL),
            make_transaction(make_read("x", 2), at=LAST_INTERVAL),
        ],
    ),
    "writes against real time": (
        "cycle",
        [
            make_transaction(X1),
            make_transaction(X2, at=LATER_INTERVAL),
            make_transaction(make_read("x", 2, 1), at=(0, 50)),
        ],
    ),
    "a read goes back": (
        "cycle",
        [
            make_transaction(X1, outcome=UNKNOWN),
            make_transaction(make_read("x", 1)),
            make_transaction(make_read("x"), at=LATER_INTERVAL),
        ],
    ),
    "a read of the future": (
        "cycle",
        [make_transaction(make_read("x", 1)), make_transaction(X1, at=LATER_INTERVAL, outcome=UNKNOWN)],
    ),
    "a watched key had changed": (
        "cycle",
        [
            make_transaction(X1),
            make_transaction(make_read("x"), Y1, at=LATER_INTERVAL, outcome=UNKNOWN),
            make_transaction(make_read("y", 1), at=LAST_INTERVAL),
        ],
    ),
    "refused and done": ("aborted read", [make_transaction(X1, outcome=FAILED), make_transaction(make_read("x", 1))]),
    "between two appends": ("intermediate read", [make_transaction(X1, X2), make_transaction(make_read("x", 1))]),
    "appends apart": (
        "torn write",
        [make_transaction(X1, Append("x", 3)), make_transaction(X2), make_transaction(make_read("x", 1, 2, 3))],
    ),
    "done twice": ("duplicate", [make_transaction(X1), make_transaction(make_read("x", 1, 1))]),
    "never written": ("garbage", [make_transaction(make_read("x", 7))]),
    "two orders": (
        "incompatible order",
        [
            make_transaction(X1),
            make_transaction(X2),
            make_transaction(make_read("x", 1)),
            make_transaction(make_read("x", 2)),
        ],
    ),
    "own append missing": ("internal", [make_transaction(X1, make_read("x"))]),
    "own append too early": ("internal", [make_transaction(make_read("x", 1), X1)]),
    "length of another attempt": (
        "wrong reply",
        [make_transaction(X1), make_transaction(Append("x", 2, length=1)), make_transaction(make_read("x", 1, 2))],
    ),
}


@pytest.mark.parametrize("name", SERIALIZABLE_HISTORIES)
def test_the_checker_accepts_a_serializable_history(name: str) -> None:
    assert find_anomalies(SERIALIZABLE_HISTORIES[name]) == []


@pytest.mark.parametrize("name", ANOMALOUS_HISTORIES)
def test_the_checker_finds_each_kind_of_anomaly(name: str) -> None:
    kind, history = ANOMALOUS_HISTORIES[name]
    assert kind in [anomaly.kind for anomaly in find_anomalies(history)]


def test_a_dependency_cycle_is_reported_without_unrelated_transactions() -> None:
    bystanders = [make_transaction(Append("z", number), at=(11, 12)) for number in range(1, 30)]
    (anomaly,) = find_anomalies(
        [make_transaction(X1), *bystanders, make_transaction(make_read("x"), at=LATER_INTERVAL)]
    )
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
    return [*history, make_transaction(*(Read(key, elements) for key, elements in lists.items()), at=(100, 101))]


@pytest.mark.extended
def test_the_checker_agrees_with_a_search_of_all_orders() -> None:
    rng, verdicts = random.Random(1), []
    for _ in range(1_000):
        history = _history_of_a_faulty_store(rng)
        verdicts.append(_has_a_serial_order(history))
        assert verdicts[-1] == (not find_anomalies(history)), "\n".join(map(str, history))
    assert 200 < sum(verdicts) < 800


@pytest.mark.parametrize(
    ("is_allowed", "history"),
    [
        (True, [make_transaction(X1), make_transaction(make_read("x", 1))]),
        (False, [make_transaction(X1, at=LATER_INTERVAL)]),
        (False, [make_transaction(X1, Y1)]),
        (
            False,
            [
                make_transaction(X1),
                make_transaction(make_read("x", 1), Y1, Append("z", 1)),
                make_transaction(make_read("y", 1), make_read("z", 1), at=LAST_INTERVAL),
            ],
        ),
    ],
    ids=["one key", "afterwards", "two keys", "read by a transaction on two keys"],
)
def test_the_checker_allows_only_the_losses_that_a_blackout_may_cause(
    is_allowed: bool, history: list[Transaction]
) -> None:
    assert (
        not find_anomalies(after_blackout([*history, make_transaction(make_read("x"), at=LAST_INTERVAL)], 15))
    ) == is_allowed


@pytest.mark.parametrize(
    ("is_allowed", "blackout_us", "left_in_y"),
    [(True, 15, []), (False, 15, [1]), (False, -1, [])],
    ids=["whole", "torn", "afterwards"],
)
def test_a_blackout_may_lose_an_unsynced_transaction_only_whole(is_allowed, blackout_us, left_in_y) -> None:
    unsynced = make_transaction(X1, Y1)
    unsynced.may_be_unsynced = True
    last = make_transaction(make_read("x"), make_read("y", *left_in_y), at=LAST_INTERVAL)
    assert (not find_anomalies(after_blackout([unsynced, last], blackout_us))) == is_allowed
