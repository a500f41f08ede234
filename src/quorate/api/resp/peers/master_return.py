"""Hands the role of Sentinel master back to a group's preferred leader, once that node's host is stable.

Without this, a rolling restart would leave most databases on the host that was restarted first. A master that is sick
or far does not wait. The working master makes the switch, because only it knows when none of its clients' commands is
running:

1. If any client listens for switches, it pauses its clients (`traffic.client_pause`). If they do not come to rest in
   time, it resumes them, and tries again later.
2. It sends the next claim to all nodes, which announce the switch.
3. It gives its clients time to leave, and then resumes the others.

It takes the same steps for a node that waits to switch a name after a plan (`former_masters`).
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from quorate.api.resp.peers.master_choice import Claim, MasterChoice
from quorate.api.resp.subscriptions import Subscriptions
from quorate.api.resp.traffic.client_pause import ClientPause
from quorate.api.resp.traffic.last_pipelines import POLL_MS
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.ports import Clock, Scheduler
from quorate.base.tasks import Tasks
from quorate.interface.store import Store

LISTENERS_QUESTION: Final = [b"SENTINEL", b"LISTENERS"]
"""The answer has the library names of the node's clients that would receive a switch."""
RETURN_QUESTION: Final = [b"SENTINEL", b"RETURN"]
"""The new claim's epoch and member follow, and then the group's voters."""
PAUSE_QUESTION: Final = [b"SENTINEL", b"PAUSE"]
NOT_PAUSED_YET: Final = [b"WAIT"]
PAUSED_NOTICE: Final = [b"SENTINEL", b"PAUSED"]
"""The sender's number follows."""
_REQUEST_LIFETIME_MS: Final = 1_000.0
_STABLE_TICKS: Final = 50
_NEARLY_STABLE_TICKS: Final = 35
"""Groups that are nearly due share the pause of one that is."""
_REST_POLLS_MAX: Final = 30
_LEAVING_POLLS: Final = 20
_RETRY_MS_MIN: Final = 5_000.0
_RETRY_MS_MAX: Final = 600_000.0


class MasterReturn:
    """Moves those of the `choices()` whose master is this node, but should be another."""

    def __init__(
        self,
        store: Store,
        subscriptions: Subscriptions,
        pause: ClientPause,
        choices: Callable[[], list[MasterChoice]],
        on_paused: Callable[[int], None],
        clock: Clock,
        scheduler: Scheduler,
        tasks: Tasks,
    ) -> None:
        self._store = store
        self._subscriptions = subscriptions
        self._pause = pause
        self._choices = choices
        self._on_paused = on_paused
        self._clock = clock
        self._scheduler = scheduler
        self._retry_ms = _RETRY_MS_MIN
        self._due_ms = clock.monotonic_ms()
        self._requested_ms = -inf
        self._is_paused = False
        self.is_stopping = False
        self._task = tasks.add("master-return", self._return_masters)

    def begin_if_due(self) -> None:
        is_free = self._task.state == "idle" and self._clock.monotonic_ms() >= self._due_ms
        if is_free and self._has_work(_STABLE_TICKS):
            self._task.wake()

    def request_pause(self) -> bool:
        """Return True if a name must stay with this node, because a pause will follow."""
        if self._is_paused or not self._can_pause():
            return False
        self._requested_ms = self._clock.monotonic_ms()
        self.begin_if_due()
        return True

    @property
    def is_requested(self) -> bool:
        return self._clock.monotonic_ms() - self._requested_ms < _REQUEST_LIFETIME_MS

    def _can_pause(self) -> bool:
        store = self._store
        if self.is_stopping:
            return False
        # A node that has just left the cluster is not ready, but still forwards commands.
        return not store.unready_reason() or all(one.number != store.self_number() for one in store.ring().members)

    def _has_work(self, ticks: int = _NEARLY_STABLE_TICKS) -> bool:
        return (self.is_requested or bool(self._movable(ticks))) and self._can_pause()

    def _movable(self, ticks: int = _NEARLY_STABLE_TICKS) -> list[MasterChoice]:
        is_fit = self._store.is_fit_to_lead(self._store.self_number())
        return [one for one in self._choices() if (one.stable_ticks >= ticks or not is_fit) and one.returning_master()]

    async def _return_masters(self) -> None:
        answer: list[bytes] | Failure = await steps.Wait(partial(self._store.notifications.ask, LISTENERS_QUESTION))
        # A node that does not answer counts as a listener without a name.
        listeners = [*self._subscriptions.sentinel_libraries(), *([b""] if isinstance(answer, Failure) else answer)]
        if not listeners:
            self._switch()
            return
        try:
            if await self._bring_clients_to_rest():
                self._is_paused = True
                self._pause.on_switch(listeners)
                self._switch()
                for _ in range(_LEAVING_POLLS):
                    await self._wait_for_next_poll()
                    self._pause.drop_leavers()
            else:
                self._due_ms = self._clock.monotonic_ms() + self._retry_ms
                self._retry_ms = min(2 * self._retry_ms, _RETRY_MS_MAX)
        finally:
            self._is_paused = False
            self._pause.end()

    async def _bring_clients_to_rest(self) -> bool:
        for _ in range(_REST_POLLS_MAX):
            if not self._has_work():
                break
            is_at_rest = self._pause.poll()
            await self._wait_for_next_poll()  # The last replies must reach their clients before the switch does.
            if is_at_rest:
                return self._has_work()
        return False

    def _switch(self) -> None:
        self._retry_ms = _RETRY_MS_MIN
        self._requested_ms = -inf
        own = self._store.self_number()
        self._store.notifications.ask([*PAUSED_NOTICE, b"%d" % own], lambda answers: None)
        self._on_paused(own)
        for choice in self._movable():
            claim = Claim(choice.claim.epoch + 1, choice.returning_master())
            numbers = [b"%d" % number for number in (*claim, *choice.group)]
            self._store.notifications.ask([*RETURN_QUESTION, *numbers], lambda answers: None)
            choice.on_claim(claim)

    async def _wait_for_next_poll(self) -> None:
        def start(resume: Callable[[None], None]) -> None:
            self._scheduler.call_later(POLL_MS, partial(resume, None))

        await steps.Wait(start)
