"""Leaves receipts on the replicas of a key, and reads them (`core.takes`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.core.buckets import majority
from quorate.core.messages import Message, ReceiptsAsk, ReceiptsReply, ReceiptsWrite, Status
from quorate.core.takes import Receipt
from quorate.node.peers.gather import Answers, ask
from quorate.node.peers.steps import Wait
from quorate.node.serving.turns import are_majorities

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator

Sides = Sequence[tuple[int, ...]]

_ASK_MS: Final = 500
_OK: Final = int(Status.OK)
_NOT_READY: Final = int(Status.NOT_READY)
_FENCED: Final = int(Status.FENCED)


class Forgotten(Exception):
    """Too many replicas may have lost receipts."""


class Receipts:
    """Of one node."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        dispatch = coordinator.peers.dispatch
        dispatch.register({ReceiptsWrite: self._on_request, ReceiptsAsk: self._on_request})
        dispatch.register({ReceiptsReply: dispatch.on_reply})

    async def leave(self, key: bytes, receipts: list[Receipt], sides: Sides, timeout_ms: int) -> bool:
        """True when a majority of each side has stored them."""

        def are_stored(answers: Answers) -> bool:
            return are_majorities(sides, [member for member, one in answers.items() if one.status == _OK])

        write = partial(ReceiptsWrite, key=key, receipts=receipts)
        return are_stored(await self._ask(sides, write, timeout_ms, are_stored))

    async def read(self, key: bytes, names: list[bytes], since_ms: float, sides: Sides) -> list[Receipt] | None:
        """All that a majority of a side may have got since then. None: too few have answered. Raises `Forgotten`."""
        coordinator = self._coordinator

        def is_complete(answers: Answers) -> bool:
            knowing = {member for member, one in answers.items() if one.status == _OK}
            return all(len(set(side) - knowing) < majority(len(side)) for side in sides)

        # A replica counts the age from when it gets the question, which is at most this much later.
        way_ms = _ASK_MS + coordinator.peers.patience_ms([member for side in sides for member in side])
        age_ms = int(coordinator.ports.clock.monotonic_ms() - since_ms + way_ms)
        answers = await self._ask(
            sides, partial(ReceiptsAsk, key=key, names=names, age_ms=age_ms), _ASK_MS, is_complete
        )
        if is_complete(answers):
            return [receipt for one in answers.values() for receipt in one.receipts]
        lost = [member for member, one in answers.items() if one.status == _NOT_READY]
        lost += [member for side in sides for member in side if member not in coordinator.view.names]
        if any(are_majorities([side], lost) for side in sides):
            raise Forgotten
        return None

    def _ask(
        self, sides: Sides, question: Callable[[int], Message], timeout_ms: int, suffice: Callable[[Answers], bool]
    ) -> Wait[Answers]:
        """Ask all members of `sides`, which may include this node, until their answers suffice."""
        peers, members = self._coordinator.peers, list(dict.fromkeys([one for side in sides for one in side]))

        def start(resume: Callable[[Answers], None]) -> None:
            answers: Answers = {}
            awaited = set(members)

            def note(member: int, found: Answers) -> None:
                if member in awaited:
                    awaited.remove(member)
                    answers.update(found)
                    if not awaited or suffice(answers):
                        awaited.clear()
                        resume(answers)

            for member in members:
                if member == peers.own_number:
                    self._answer(question(0), lambda reply: note(peers.own_number, {peers.own_number: reply}))
                else:
                    ask(peers, [member], question, timeout_ms, partial(note, member))

        return Wait(start)

    def _on_request(self, member: int, message: Message, age_ms: float) -> None:
        self._answer(message, partial(self._coordinator.peers.send, member))

    def _answer(self, message: Message, reply: Callable[[ReceiptsReply], object]) -> None:
        coordinator, storage = self._coordinator, self._coordinator.storage
        assert isinstance(message, (ReceiptsWrite, ReceiptsAsk))
        number = message.id

        def on_stored(argument: None, durable: bool) -> None:
            reply(ReceiptsReply(number, _OK if durable else _FENCED))

        if coordinator.fence.reason or not coordinator.view.serves:
            reply(ReceiptsReply(number, _FENCED))
        elif isinstance(message, ReceiptsWrite):
            storage.receipts.add(message.key, message.receipts)
            storage.commits.wait(False, on_stored, None)
        else:
            since_ms, filling = coordinator.ports.clock.monotonic_ms() - message.age_ms, coordinator.filling
            is_filling = int.from_bytes(message.key[:2], "big") in filling.partitions
            knows = not is_filling and max(storage.receipts.complete_since_ms, filling.refilled_ms) < since_ms
            found = storage.receipts.about(message.key, set(message.names), since_ms)
            reply(ReceiptsReply(number, _OK if knows else _NOT_READY, found))
