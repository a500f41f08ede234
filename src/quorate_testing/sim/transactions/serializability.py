"""Checks that a history of transactions on append-only lists is strictly serializable.

The method is Elle's (Kingsbury and Alvaro, VLDB 2020). Every element is unique, so the longest read of a list shows the
order of its writes, and every other read shows its place among them. That gives a graph of which transaction must come
before which. The history is strictly serializable if this graph has no cycle.

A transaction with an unknown outcome counts as committed if a read has seen one of its elements.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Final, NamedTuple

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome

REAL_TIME_EDGE_LABEL: Final = "ended before the start of"


class Append(NamedTuple):
    key: str
    element: int
    length: int = 0
    """The list's length after the append, from the reply. 0 if there was no reply."""


class Read(NamedTuple):
    key: str
    elements: tuple[int, ...]


@dataclass
class Transaction:
    steps: list[Append | Read]
    began_us: int
    ended_us: int = 0
    outcome: Outcome = UNKNOWN
    name: str = ""
    may_be_unsynced: bool = False
    """True if it may have been acknowledged without a sync, even if it wrote several keys."""

    def __str__(self) -> str:
        steps = "; ".join(
            f"append {step.element} to {step.key}" if isinstance(step, Append) else f"{step.key} is {[*step.elements]}"
            for step in self.steps[:12]
        )
        return f"{self.name} {self.began_us / 1000:.1f}-{self.ended_us / 1000:.1f} {self.outcome} ({steps})"


class Anomaly(NamedTuple):
    kind: str
    evidence: str


@dataclass
class _KeyHistory:
    """The history of one key. Transactions are identified by their index in the history."""

    order: tuple[int, ...] = ()
    """The list's elements in order, taken from its longest read."""
    writers: dict[int, int] = field(default_factory=dict)
    """Element → the transaction that appended it."""
    reads: list[tuple[int, tuple[int, ...]]] = field(default_factory=list)
    """For each read, its transaction and the elements that it saw from other transactions."""


def find_anomalies(history: Sequence[Transaction]) -> list[Anomaly]:
    """Return the anomalies in `history`. Empty if it is strictly serializable."""
    committed = _committed_indexes(history)
    lists: dict[str, _KeyHistory] = {}
    found: list[Anomaly] = []
    for place, transaction in enumerate(history):
        for step in transaction.steps:
            known = lists.setdefault(step.key, _KeyHistory())
            if isinstance(step, Append):
                known.writers[step.element] = place
            elif place in committed and len(step.elements) > len(known.order):
                known.order = step.elements
    for place in committed:
        found += _check_transaction_steps(place, history[place], lists)
    for key, known in lists.items():
        found += _impossible_reads(key, known, history)
    return found or _find_cycle(_build_dependency_graph(history, committed, lists), history)


def _committed_indexes(history: Sequence[Transaction]) -> dict[int, None]:
    seen: set[tuple[str, int]] = set()
    reads = {step for one in history if one.outcome == OK for step in one.steps if isinstance(step, Read)}
    for read in reads:
        seen.update((read.key, element) for element in read.elements)
    return {
        place: None
        for place, one in enumerate(history)
        if one.outcome == OK
        or (one.outcome == UNKNOWN and any(isinstance(step, Append) and step[:2] in seen for step in one.steps))
    }


def _check_transaction_steps(place: int, transaction: Transaction, lists: dict[str, _KeyHistory]) -> Iterator[Anomaly]:
    """Check the steps of one transaction against each other and the longest reads, and record which writes of other
    transactions it saw.
    """
    own: dict[str, tuple[int, ...]] = {}
    for step in transaction.steps:
        known, appended = lists[step.key], own.get(step.key, ())
        if isinstance(step, Append):
            own[step.key] = (*appended, step.element)
            if step.length and step.element in known.order and known.order.index(step.element) + 1 != step.length:
                yield Anomaly("wrong reply", f"length {step.length} for {transaction}, but the list is {known.order}")
            continue
        before = len(step.elements) - len(appended)
        if step.elements[before:] != appended or any(known.writers.get(one) == place for one in step.elements[:before]):
            yield Anomaly("internal", f"a read disagrees with the transaction's own appends: {transaction}")
        elif known.order[: len(step.elements)] != step.elements:
            yield Anomaly("incompatible order", f"{transaction}, but another read of {step.key} is {known.order}")
        else:
            known.reads.append((place, step.elements[:before]))


def _impossible_reads(key: str, known: _KeyHistory, history: Sequence[Transaction]) -> Iterator[Anomaly]:
    if len(set(known.order)) < len(known.order):
        yield Anomaly("duplicate", f"{key} is {known.order}")
    appended: dict[int, list[int]] = {}
    for element, writer in known.writers.items():
        appended.setdefault(writer, []).append(element)
    for place, element in enumerate(known.order):
        if element not in known.writers:
            yield Anomaly("garbage", f"{key} is {known.order}, but no client has appended {element}")
            return
        writer = known.writers[element]
        earlier = appended[writer][: appended[writer].index(element)]
        if history[writer].outcome == FAILED:
            yield Anomaly("aborted read", f"{key} is {known.order} after {history[writer]}")
        elif earlier and known.order[place - 1 : place] != (earlier[-1],):
            yield Anomaly("torn write", f"{key} is {known.order} after {history[writer]}")
    for reader, elements in known.reads:
        if elements and appended[writer := known.writers[elements[-1]]][-1] != elements[-1]:
            yield Anomaly("intermediate read", f"{history[reader]} saw a part of {history[writer]}")


Graph = dict[int, dict[int, str]]
"""For each transaction, those that must come later, each with the reason. Negative numbers stand for points in time."""


def _build_dependency_graph(
    history: Sequence[Transaction], committed: dict[int, None], lists: dict[str, _KeyHistory]
) -> Graph:
    graph: Graph = {place: {} for place in committed}

    def edge(earlier: int, later: int, reason: str) -> None:
        if earlier != later:
            graph.setdefault(earlier, {}).setdefault(later, reason)

    for key, known in lists.items():
        writers, seen = [known.writers[element] for element in known.order], set(known.order)
        unseen = [writer for element, writer in known.writers.items() if writer in committed and element not in seen]
        for earlier, later in [*pairwise(writers), *((last, one) for last in writers[-1:] for one in unseen)]:
            edge(earlier, later, f"wrote {key} before")
        for reader, elements in known.reads:
            if elements:
                edge(writers[len(elements) - 1], reader, f"wrote {key} and was read by")
            for writer in writers[len(elements) : len(elements) + 1] or unseen:
                edge(reader, writer, f"read {key} without the write of")

    # To express real-time order, add a graph node for each point in time. That needs two edges per transaction, instead
    # of one per pair of transactions.
    ends = sorted((history[place].ended_us, place) for place in committed if history[place].outcome == OK)
    for rank, (_, place) in enumerate(ends, 1):
        edge(place, -rank, REAL_TIME_EDGE_LABEL)
        edge(-rank, -rank - 1, REAL_TIME_EDGE_LABEL)
    for place in committed:
        if rank := bisect_left(ends, (history[place].began_us, -1)):
            edge(-rank, place, REAL_TIME_EDGE_LABEL)
    return graph


def _find_cycle(graph: Graph, history: Sequence[Transaction]) -> list[Anomaly]:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        members = [place for place in error.args[1] if place >= 0]
        cycle = min((_shortest_cycle(graph, start) for start in members[:50]), key=lambda one: sum(n >= 0 for n in one))
        lines = [f"\n      {history[one]} {graph[one][other]}" for one, other in pairwise(cycle) if one >= 0]
        return [Anomaly("cycle", "".join([*lines, " the first"]))]
    return []


def _shortest_cycle(graph: Graph, start: int) -> list[int]:
    """Return the cycle through `start` that has the fewest transactions."""
    came_from: dict[int, int] = {}
    queue = deque([start])
    while start not in came_from:
        node = queue.popleft()
        for later in graph.get(node, ()):
            if later not in came_from:
                came_from[later] = node
                (queue.appendleft if later < 0 else queue.append)(later)
    path = [start, came_from[start]]
    while path[-1] != start:
        path.append(came_from[path[-1]])
    return path[::-1]
