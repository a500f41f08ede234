"""Checks the model: `ReplyChecker` sees only clients' replies, and `Invariants` also sees messages and disks.

Most broken invariants reach a client only after several more faults, so `Invariants` finds them much sooner.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from quorate_testing.models.groups.protocol import (
    ABSENT,
    Accept,
    Closed,
    Disk,
    Group,
    Message,
    Node,
    Records,
    Reply,
    Request,
    Ring,
    Tail,
    Value,
    Values,
)


class Violation(Exception):
    """The model has done something that the design rules out."""


class _AnsweredRequest(NamedTuple):
    reply: Reply
    newest_request: int
    """The highest request number at the time of the reply. Requests with higher numbers began after it."""


class ReplyChecker:
    """Checks that requests are atomic, run at most once, and are linearizable on each key.

    Later replies must include the writes that a reply showed. An unsynced write is exempt if all replicas that
    acknowledged it have lost it, or if one of them has lost it and has stopped waiting for the others.
    """

    def __init__(self) -> None:
        self._answered_requests: list[_AnsweredRequest] = []
        self._lost_writes_by_node: defaultdict[int, list[range]] = defaultdict(list)
        self._abandoned_writes_by_node: defaultdict[int, list[range]] = defaultdict(list)

    def on_given_up(self, node: int) -> None:
        """Record that a node has stopped waiting for its peers, and now votes without the writes that it lost."""
        self._abandoned_writes_by_node[node] = list(self._lost_writes_by_node[node])
        self._answered_requests = [one for one in self._answered_requests if self._constrains_later_replies(one.reply)]

    def on_lost(self, node: int, writes: range) -> None:
        """Record that a failure has undone these writes to a node's disk."""
        self._lost_writes_by_node[node].append(writes)
        self._answered_requests = [one for one in self._answered_requests if self._constrains_later_replies(one.reply)]

    def on_reply(self, reply: Reply, newest_request: int) -> None:
        """Check a client's reply against all earlier replies. Raises `Violation`."""
        _check_atomic_and_applied_once(reply.request, reply.values)
        binds = self._constrains_later_replies(reply)
        for earlier in self._answered_requests:
            for key in reply.values.keys() & earlier.reply.values.keys():
                value, before = reply.values[key], earlier.reply.values[key]
                if _has_prefix(value, before):
                    continue
                if reply.request.number > earlier.newest_request or (binds and not _has_prefix(before, value)):
                    raise Violation(
                        f"lost write: key {key} had {_request_numbers(before)}, and then {_request_numbers(value)}"
                    )
        if binds:
            self._answered_requests.append(_AnsweredRequest(reply, newest_request))

    def _constrains_later_replies(self, reply: Reply) -> bool:
        kept = (
            all(write not in lost for lost in self._lost_writes_by_node[node]) for node, write in reply.holders.items()
        )
        given_up = (
            write in lost for node, write in reply.holders.items() for lost in self._abandoned_writes_by_node[node]
        )
        return reply.request.synced or (any(kept) and not any(given_up))


def _check_atomic_and_applied_once(request: Request, values: Values) -> None:
    for key, value in values.items():
        if len(set(_request_numbers(value))) < len(value):
            raise Violation(f"repeated write: key {key} has {_request_numbers(value)}")
        for write in value:
            if any(other in values and write not in values[other] for other in write.keys):
                raise Violation(f"half a transaction: request {request.number} sees a part of {write.number}")


def _has_prefix(value: Value, start: Value) -> bool:
    return value[: len(start)] == start


def _request_numbers(value: Value) -> list[int]:
    return [write.number for write in value]


class Invariants:
    """Checks that tails and disks agree with every entry that a leader has declared durable."""

    def __init__(self) -> None:
        self._durable_entries_by_group: defaultdict[Group, list[Records]] = defaultdict(list)
        self._latest_tail_by_group: dict[Group, Tail] = {}
        """For each group, the longest tail that was sent in the highest term."""
        self._closed_groups: set[Group] = set()

    def on_message(self, message: Message) -> None:
        """Check a message against the durable entries. Raises `Violation`."""
        if isinstance(message, Closed):
            self._closed_groups.add(message.group)
        if isinstance(message, Accept):
            group, tail, durable = message.group, message.tail, self._durable_entries_by_group[message.group]
            latest = self._latest_tail_by_group.get(group, Tail())
            if tail.term == latest.term and tail.end < latest.end:
                raise Violation(f"diverging logs: {tail.term} was used twice")
            if tail.term >= latest.term:
                if tail.end < len(durable) or durable[tail.floor :] != list(tail.entries[: len(durable) - tail.floor]):
                    raise Violation(f"diverging logs: {tail.term} lacks a durable entry")
                if group in self._closed_groups and tail.end > len(durable):
                    raise Violation(f"diverging logs: {tail.term} has an entry although its group is closed")
                self._latest_tail_by_group[group] = tail

    def on_durable(self, group: Group, tail: Tail, last: int) -> None:
        """Record the entries up to `last`, which a leader considers durable. `on_message` alone would miss some,
        because the leader may drop entries before it sends its next message.
        """
        durable = self._durable_entries_by_group[group]
        if tail.floor <= len(durable) < last:
            durable += tail.entries[len(durable) - tail.floor : last - tail.floor]

    def check_disks(self, ring: Ring, nodes: Sequence[Node], wiped: Node | None) -> None:
        """Check all disks. Raises `Violation`. The node that was `wiped` last may lack records until it has synced
        them again.
        """
        for group in (*ring.former, *ring.groups):
            replicas = [nodes[number] for number in group.replicas]
            inherited = self._inherited_records(group)
            for node in replicas:
                entries = [*inherited, *self._durable_entries_by_group[group][: node.replica(group).applied]]
                if node.is_complete(group) and _missing_keys(node.disks[-1], group, entries):
                    raise Violation(f"missing record: node {node.number} counts as complete, but lacks a record")
            below = self._durable_entries_by_group[group][: max(node.replica(group).tail.floor for node in replicas)]
            entries = below if ring.former and group in ring.groups else [*inherited, *below]
            trusted = [node for node in replicas if node is not wiped or _has_refilled(node, group)]
            lacking = [key for node in trusted for key in _missing_keys(node.disks[0], group, entries)]
            if any(lacking.count(key) >= group.majority for key in lacking):
                raise Violation("missing record: it was trimmed from the log before a majority had synced it")

    def _inherited_records(self, group: Group) -> list[Records]:
        earlier = sorted(one for one in self._durable_entries_by_group if one.since < group.since)
        return [entry for one in earlier for entry in self._durable_entries_by_group[one]]


def _has_refilled(node: Node, group: Group) -> bool:
    return max(group.since, node.synced(group).compared) > node.forgot


def _missing_keys(disk: Disk, group: Group, entries: Iterable[Records]) -> list[int]:
    last = {key: record for entry in entries for key, record in entry.items()}
    return [key for key in group.keys if disk.records.get(key, ABSENT).ballot < last.get(key, ABSENT).ballot]
