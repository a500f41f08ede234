"""Stores the subscriptions that members have registered at this node, and answers publishers as their directory.

A registration is confirmed only when no responsive member still caches an answer that lacks it.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import Answers
from quorate.interface.notifications.channels import CHANNEL, PATTERN, PatternSet, Subject
from quorate.interface.notifications.messages import (
    SubscribersAsk,
    SubscribersChanged,
    SubscribersReply,
    SubscriptionsReply,
    SubscriptionsUpdate,
)
from quorate.net.messages import Status
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.patient_gather import PatientGather
from quorate.node.queries.channels.directories import Directories

ANSWER_TIMEOUT_MS: Final = 2_000
CACHED_MS: Final = 10_000
"""How long a publisher may use an answer, from the time of its question."""
_LEASE_MS: Final = CACHED_MS + 1_000
"""How long the directory remembers that. The margin allows for clocks that run at different rates."""


@dataclass
class _Chain:
    """What one member has registered here."""

    layout: int
    last_id: int = 0
    is_complete: bool = False
    subjects: dict[Subject, None] = field(default_factory=dict)


class Registry(Component):
    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self.directories = Directories(self._view, self._ports.number)
        self.unknown = self.directories.everywhere
        """The members whose registrations may be incomplete, or are made for other directories."""
        self._chains: dict[int, _Chain] = {}
        self._counts: dict[Subject, dict[int, int]] = {}
        self._patterns: PatternSet | None = None
        self._leases: OrderedDict[Subject, dict[int, float]] = OrderedDict()
        """Until when each publisher may cache a channel's subscribers. The channel that was last asked for is last."""
        self._peers.dispatch.register({SubscriptionsUpdate: self._on_update, SubscribersAsk: self._on_ask})

    def use_patterns(self, patterns: PatternSet) -> None:
        self._patterns = patterns
        for kind, name in self._counts:
            if kind == PATTERN:
                patterns.add(name)

    def use_directories(self, directories: Directories) -> None:
        self.directories = directories
        self._find_unknown()

    def subscribers(self, subject: Subject, looked_up: dict[int, int]) -> dict[int, int]:
        """Return how many subscribers each member has for a message, given the directory's answer."""
        found = looked_up | self._counts.get(subject, {})
        if subject[0] == CHANNEL and self._patterns is not None:
            for pattern in self._patterns.matching_patterns(subject[1]):
                for member, count in self._counts[PATTERN, pattern].items():
                    found[member] = found.get(member, 0) + count
        return found

    def forget(self, member: int) -> None:
        if member in self._chains:
            for subject in list(self._chains[member].subjects):
                self._set_count(member, subject, 0)
            del self._chains[member]
            self._find_unknown()

    def apply(self, member: int, update: SubscriptionsUpdate, reply: Callable[[SubscriptionsReply], object]) -> None:
        last_id = self._chains[member].last_id if member in self._chains else 0
        if update.id <= last_id:
            return  # A duplicate.
        if update.follows != last_id:
            self.forget(member)
            if update.follows:
                reply(SubscriptionsReply(update.id, Status.WANTS_WHOLE))
                return
        chain = self._chains.setdefault(member, _Chain(update.layout))
        chain.last_id = update.id
        for subject, count in update.counts:
            self._set_count(member, subject, count)
        if not (chain.is_complete or update.has_more):
            chain.is_complete = True
            self._find_unknown()
        self._invalidate([one for one, _ in update.counts], partial(reply, SubscriptionsReply(update.id, Status.OK)))

    def _on_update(self, member: int, update: SubscriptionsUpdate, age_ms: float) -> None:
        self.apply(member, update, partial(self._peers.send, member))

    def _set_count(self, member: int, subject: Subject, count: int) -> None:
        counts = self._counts.setdefault(subject, {})
        if count:
            counts[member] = count
            self._chains[member].subjects[subject] = None
        else:
            counts.pop(member, None)
            self._chains[member].subjects.pop(subject, None)
        if not counts:
            del self._counts[subject]
        if subject[0] == PATTERN and self._patterns is not None:
            (self._patterns.add if counts else self._patterns.discard)(subject[1])

    def _find_unknown(self) -> None:
        layout = self.directories.id
        known = {member for member, chain in self._chains.items() if chain.is_complete and chain.layout == layout}
        self.unknown = tuple([member for member in self.directories.everywhere if member not in known])

    def _invalidate(self, subjects: list[Subject], done: Callable[[], object]) -> None:
        """Make the publishers that cache these channels drop them, and then call `done`."""
        now_ms = self._ports.clock.monotonic_ms()
        leases: dict[int, dict[Subject, float]] = {}
        for subject in subjects:
            for member, ends_ms in self._leases.get(subject, {}).items():
                if ends_ms > now_ms:
                    leases.setdefault(member, {})[subject] = ends_ms

        def end_leases(answers: Answers) -> None:
            # Had they ended earlier, a second registration could have been confirmed while the caches still held.
            for member, ended in leases.items():
                for subject, ends_ms in ended.items():
                    if self._leases.get(subject, {}).get(member) == ends_ms:
                        del self._leases[subject][member]
            done()

        if leases:
            gather = PatientGather(self._node, ANSWER_TIMEOUT_MS, end_leases)
            gather.send({member: SubscribersChanged(gather.id, list(cached)) for member, cached in leases.items()})
        else:
            done()

    def _on_ask(self, member: int, ask: SubscribersAsk, age_ms: float) -> None:
        if ask.layout != self.directories.id:
            self._peers.send(member, SubscribersReply(ask.id, Status.NOT_READY))
            return
        now_ms = self._ports.clock.monotonic_ms()
        for subject, is_cached in ask.subjects:
            self._drop_expired_leases(now_ms)
            if is_cached:
                self._leases.setdefault(subject, {})[member] = now_ms + _LEASE_MS
                self._leases.move_to_end(subject)
        counts = [dict(self._counts.get(subject, {})) for subject, _ in ask.subjects]
        self._peers.send(member, SubscribersReply(ask.id, Status.OK, counts, list(self.unknown)))

    def _drop_expired_leases(self, now_ms: float) -> None:
        """Drop those of two channels, which outpaces the new ones."""
        for _ in range(2):
            if self._leases and max(next(iter(self._leases.values())).values(), default=0) <= now_ms:
                self._leases.popitem(last=False)
