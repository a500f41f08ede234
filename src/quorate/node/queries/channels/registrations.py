"""Registers this node's subscriptions at other members.

Each member gets a chain of updates, one at a time. The chain starts over on a new connection, after a lost update, and
when the directories change. It starts even without subscriptions: until then, the member sends this node every message.
Nothing is sent while nothing changes.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import Answers
from quorate.interface.notifications.channels import LocalSubscriptions, Subject
from quorate.interface.notifications.messages import SUBJECTS_PER_MESSAGE, SubscriptionsUpdate
from quorate.net.messages import Status
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.patient_gather import PatientGather
from quorate.node.queries.channels.registry import ANSWER_TIMEOUT_MS, Registry

_RETRY_MS: Final = 100


class _Outbox:
    """The chain of updates to one member."""

    def __init__(self, member: int, subjects: list[Subject]) -> None:
        self.member = member
        self.unsent = OrderedDict.fromkeys(subjects, 0)
        """The number of each subject's first unsent change, in ascending order."""
        self.last_id = 0
        self.is_sending = False
        self.is_silent = False
        """True if the last update got no answer."""


class Registrations(Component):
    def __init__(self, node: NodeContext, registry: Registry, local: LocalSubscriptions) -> None:
        super().__init__(node)
        self._registry = registry
        self._local = local
        self._holders: dict[Subject, tuple[int, ...]] = {}
        """Where each subject is registered."""
        self._outboxes: dict[int, _Outbox] = {}
        self._changes = 0
        self._unconfirmed: dict[int, int] = {}
        """The number of the oldest change that each member has yet to confirm. Silent members are left out."""
        self._waiters: deque[tuple[int, Callable[[], None]]] = deque()
        """The replies to SUBSCRIBE, each with the number of the last change that it waits for."""

    def start_over(self) -> None:
        """Register all subscriptions at the current directories."""
        self.stop()
        for member in self._registry.directories.everywhere:
            if self._peers.connected(member):
                self._open(member)
        for kind, names in enumerate(self._local.subscribers):
            for name in names:
                self.on_change(kind, name)
        self._extend_waits()
        self._release_waiters()

    def stop(self) -> None:
        self._holders.clear()
        self._outboxes.clear()
        self._unconfirmed.clear()

    def on_connected(self, member: int) -> None:
        if member not in self._outboxes and member in self._registry.directories.everywhere:
            self._open(member)

    def on_disconnected(self, member: int) -> None:
        if self._outboxes.pop(member, None) is not None:
            self._do_without(member, self._registered_at(member))

    def on_change(self, kind: int, name: bytes) -> None:
        subject = (kind, name)
        directories = self._registry.directories
        holders = self._holders.pop(subject, None) or directories.to_register_at(subject)
        if name in self._local.subscribers[kind]:
            if not all(map(self._answers, holders)):
                holders = directories.everywhere
            self._holders[subject] = holders
        self._changes += 1
        for member in holders:
            if outbox := self._outboxes.get(member):
                outbox.unsent.setdefault(subject, self._changes)
                self._send_soon(outbox)

    def when_registered(self, reply: Callable[[], None]) -> None:
        self._waiters.append((self._changes, reply))
        self._release_waiters()

    def _answers(self, member: int) -> bool:
        return member in self._outboxes and not self._outboxes[member].is_silent

    def _registered_at(self, member: int) -> list[Subject]:
        return [subject for subject, holders in self._holders.items() if member in holders]

    def _open(self, member: int) -> None:
        self._outboxes[member] = _Outbox(member, self._registered_at(member))
        self._send_soon(self._outboxes[member])

    def _send_soon(self, outbox: _Outbox) -> None:
        if not outbox.is_sending:
            outbox.is_sending = True
            self._unconfirmed[outbox.member] = next(iter(outbox.unsent.values()), 0)
            self._ports.scheduler.call_soon(partial(self._send, outbox))

    def _send(self, outbox: _Outbox) -> None:
        member = outbox.member
        if self._outboxes.get(member) is not outbox:
            return
        subjects = [outbox.unsent.popitem(last=False)[0] for _ in range(min(len(outbox.unsent), SUBJECTS_PER_MESSAGE))]
        counts = [((kind, name), len(self._local.subscribers[kind].get(name, ()))) for kind, name in subjects]
        gather = PatientGather(self._node, ANSWER_TIMEOUT_MS, partial(self._on_answer, outbox, subjects))
        layout = self._registry.directories.id
        update = SubscriptionsUpdate(gather.id, outbox.last_id, layout, counts, bool(outbox.unsent))
        outbox.last_id = gather.id
        gather.send({member: update})
        if member == self._ports.number:
            self._registry.apply(member, update, partial(gather.on_reply, member))

    def _on_answer(self, outbox: _Outbox, subjects: list[Subject], answers: Answers) -> None:
        member = outbox.member
        if self._outboxes.get(member) is not outbox:
            return
        outbox.is_silent = member not in answers
        if outbox.is_silent:
            # The answer to the next update shows whether this one has arrived.
            self._ports.scheduler.call_later(_RETRY_MS, partial(self._send, outbox))
            self._do_without(member, [*subjects, *outbox.unsent])
        elif answers[member].status != Status.OK:
            self._open(member)
        else:
            outbox.is_sending = False
            self._unconfirmed.pop(member, None)
            if outbox.unsent:
                self._send_soon(outbox)
            self._release_waiters()

    def _do_without(self, member: int, subjects: Iterable[Subject]) -> None:
        """Register `subjects` everywhere, because `member` may not report them, nor invalidate its earlier answers."""
        self._unconfirmed.pop(member, None)
        everywhere = self._registry.directories.everywhere
        for subject in subjects:
            if len(self._holders.get(subject, everywhere)) < len(everywhere):
                self.on_change(*subject)
        self._extend_waits()
        self._release_waiters()

    def _extend_waits(self) -> None:
        self._waiters = deque([(self._changes, reply) for _, reply in self._waiters])

    def _release_waiters(self) -> None:
        while self._waiters and all(self._waiters[0][0] < oldest for oldest in self._unconfirmed.values()):
            self._waiters.popleft()[1]()
