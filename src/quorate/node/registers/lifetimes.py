"""A change of a register's lifetime: a write like any other, in the terms of `core.store.LifetimeRequest`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.core.cells import EXPIRY
from quorate.core.changes import ALWAYS, ASSIGN, GET_AND_EXPIRE, IF_PRESENT, IF_UNCHANGED, Change
from quorate.core.record import Context
from quorate.core.store import Failure, GetRequest, GetResult, LifetimeRequest, LifetimeResult, PutRequest, PutResult

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator

_ONE_WRITE_LEVEL: Final = 6
"""From this level on, all members are known to apply `GET_AND_EXPIRE` to a register."""


class RegisterLifetime:
    """A change in flight.

    Below feature level 6, one that leaves collections as they are has to read first, and begins again whenever another
    write comes between. On a busy key, that can take up all its time.
    """

    __slots__ = ("_coordinator", "_ends_ms", "_reply", "_request")

    def __init__(
        self,
        coordinator: Coordinator,
        request: LifetimeRequest,
        timeout_ms: int,
        reply: Callable[[LifetimeResult | Failure], None],
    ) -> None:
        self._coordinator = coordinator
        self._request = request
        self._ends_ms = coordinator.ports.clock.monotonic_ms() + timeout_ms
        self._reply = reply

    def start(self) -> None:
        request = self._request
        if not request.strings_only:
            self._change(ASSIGN, ALWAYS)
        elif self._coordinator.view.level >= _ONE_WRITE_LEVEL:
            # Only the receipt of a conditional write keeps the value, which a repeat must return (`core.receipts`).
            self._change(GET_AND_EXPIRE, IF_PRESENT)
        else:
            get = GetRequest(request.bucket, request.key, timeout_ms=self._left_ms())
            self._coordinator.get(get, self._on_read)

    def _on_read(self, result: GetResult | Failure) -> None:
        if isinstance(result, Failure):
            self._reply(result)
        elif result.collection is not None:
            self._reply(LifetimeResult([], result.collection))
        else:
            self._change(ASSIGN, IF_UNCHANGED, result.context)

    def _change(self, action: int, condition: int, seen: Context | None = None) -> None:
        request = self._request
        change = Change(action, EXPIRY, request.expiry_ms, request.conditions)
        put = PutRequest(
            request.bucket,
            request.key,
            context=seen,
            timeout_ms=self._left_ms(),
            changes=(change,),
            condition=condition,
        )
        self._coordinator.put(put, partial(self._on_changed, condition))

    def _on_changed(self, condition: int, result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            self._reply(result)
        elif result.outcomes or result.done or condition != IF_UNCHANGED:
            before = result.before
            assert before is not None, "a change of the lifetime tells what there was"
            self._reply(LifetimeResult(before.siblings, before.collection, result.done))
        else:
            self.start()  # Somebody has written meanwhile.

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._coordinator.ports.clock.monotonic_ms()))
