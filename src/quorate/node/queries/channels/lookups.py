"""Asks directories for the subscribers of channels, and caches the answers for channels that are used repeatedly.

The first answer is not cached. Many channels carry only one message, such as a job's result, and their directory then
has nothing to remember or invalidate.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import Answers
from quorate.interface.notifications.channels import Subject
from quorate.interface.notifications.messages import (
    SUBJECTS_PER_MESSAGE,
    SubscribersAsk,
    SubscribersChanged,
    SubscribersReply,
    SubscriptionsReply,
)
from quorate.net.messages import Status
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.patient_gather import SILENCE_MS, PatientGather
from quorate.node.queries.channels.registry import ANSWER_TIMEOUT_MS, CACHED_MS, Registry

CACHED_CHANNELS_MAX: Final = 16_384


class Lookup:
    """A directory's answer about one channel."""

    def __init__(self, subject: Subject, layout: int) -> None:
        self.subject = subject
        self.layout = layout
        self.counts: dict[int, int] = {}
        self.unknown: Sequence[int] | None = None
        """The members about which the directory is unsure, or None without an answer."""
        self.waiters: list[Callable[[], None]] | None = None
        """A list while the answer is awaited."""
        self.valid_until_ms = 0.0
        """Later messages may use the answer until then."""
        self.renewal: Lookup | None = None

    def when_done(self, then: Callable[[], None]) -> None:
        if self.waiters is None:
            then()
        else:
            self.waiters.append(then)


class Lookups(Component):
    def __init__(self, node: NodeContext, registry: Registry) -> None:
        super().__init__(node)
        self._registry = registry
        self._recent: OrderedDict[Subject, Lookup] = OrderedDict()
        self._unsent: dict[int, list[Lookup]] = {}
        dispatch = self._peers.dispatch
        dispatch.register({SubscribersChanged: self._on_changed, SubscribersReply: dispatch.on_reply})

    def clear(self) -> None:
        self._recent.clear()

    def find(self, subject: Subject) -> Lookup | None:
        """Return a lookup that covers all subscriptions confirmed by now, or None if this node is the directory."""
        directory = self._registry.directories.to_ask(subject)
        if directory == self._ports.number:
            return None
        now_ms = self._ports.clock.monotonic_ms()
        lookup = self._recent.pop(subject, None)
        if lookup is not None and lookup.renewal is not None and lookup.renewal.waiters is None:
            lookup = lookup.renewal
        if lookup is None:
            lookup = self._begin(directory, subject, 0.0)
        elif now_ms >= lookup.valid_until_ms:
            lookup = self._begin(directory, subject, now_ms + CACHED_MS)
        elif now_ms >= lookup.valid_until_ms - CACHED_MS / 2 and lookup.renewal is None:
            # Renew early, so that a busy channel never waits.
            lookup.renewal = self._begin(directory, subject, now_ms + CACHED_MS)
        self._recent[subject] = lookup
        if len(self._recent) > CACHED_CHANNELS_MAX:
            self._recent.popitem(last=False)
        return lookup

    def _begin(self, directory: int, subject: Subject, valid_until_ms: float) -> Lookup:
        lookup = Lookup(subject, self._registry.directories.id)
        # A suspected directory may only be busy. Without its answer, PUBLISH would count too few subscribers.
        if self._peers.usable(directory) or not self._node.pressure.is_quiet(directory, SILENCE_MS):
            lookup.waiters = []
            lookup.valid_until_ms = valid_until_ms
            if not self._unsent:
                self._ports.scheduler.call_soon(self._send)
            self._unsent.setdefault(directory, []).append(lookup)
        return lookup

    def _send(self) -> None:
        unsent = self._unsent
        self._unsent = {}
        for directory, lookups in unsent.items():
            for first in range(0, len(lookups), SUBJECTS_PER_MESSAGE):
                batch = lookups[first : first + SUBJECTS_PER_MESSAGE]
                gather = PatientGather(self._node, ANSWER_TIMEOUT_MS, partial(self._on_answer, directory, batch))
                subjects = [(one.subject, bool(one.valid_until_ms)) for one in batch]
                gather.send({directory: SubscribersAsk(gather.id, batch[0].layout, subjects)})

    def _on_answer(self, directory: int, batch: list[Lookup], answers: Answers) -> None:
        reply = answers.get(directory)
        if reply is None:
            self._peers.detector.suspect(directory, self._ports.clock.monotonic_ms(), "it has stopped responding")
        for place, lookup in enumerate(batch):
            if reply is not None and len(reply.counts) == len(batch) and lookup.layout == batch[0].layout:
                lookup.counts = reply.counts[place]
                lookup.unknown = reply.unknown
            else:
                lookup.valid_until_ms = 0.0
            waiters = lookup.waiters or []
            lookup.waiters = None
            for then in waiters:
                then()

    def _on_changed(self, member: int, message: SubscribersChanged, age_ms: float) -> None:
        for subject in message.subjects:
            self._recent.pop(subject, None)
        self._peers.send(member, SubscriptionsReply(message.id, Status.OK))
