"""Passes clients' requests about local nodes to the supervisor, `quorate up`.

It uses the pipes to the supervisor: the node sends an event on stdout, and reads the reply on stdin. Orders to cut or
restore its peer connections arrive the same way. The number of pending requests and their waiting time are bounded.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from quorate.base.ports import Cancellable, Scheduler
from quorate.interface.local_control import LocalAction, LocalNodes, LocalRefusal

PENDING_REQUESTS_MAX = 16
TIMEOUT_MS = 8_000.0
"""How long to wait for the supervisor's reply. It exceeds the time that any of its actions takes."""

Reply = Callable[[LocalNodes | LocalRefusal], None]
log = logging.getLogger("quorate.server")


class SupervisorLine(msgspec.Struct, frozen=True):
    """A message from the supervisor: the reply to request `id`, or an order in `do`."""

    id: int = 0
    answer: LocalNodes | None = None
    refusal: LocalRefusal | None = None
    do: str = ""
    """The supervisor's order, such as "cut" or "partition". Empty in a reply."""
    members: tuple[int, ...] = ()
    """For the order `partition`: the members on the other side. Empty if the partition has ended."""


@dataclass
class Supervision:
    """Exchanges requests and orders between the node `name` and its supervisor. Implements `LocalControl`.

    `emit` sends an event to the supervisor. `cut_off(True)` cuts the node's peer connections, and `cut_off(False)`
    restores them. `cut_from` cuts only the connections to the given members.
    """

    name: str
    emit: Callable[..., None]
    scheduler: Scheduler
    cut_off: Callable[[bool], None]
    """Cuts all of the node's peer connections if called with True, and restores them with False."""
    cut_from: Callable[[Sequence[int]], None] = lambda members: None
    """Cuts the node's connections to the given members."""
    on_healed: Callable[[], None] = lambda: None
    """Called when a cut ends."""
    _last_request_id: int = 0
    _pending_by_id: dict[int, tuple[Reply, Cancellable]] = field(default_factory=dict)

    def nodes(self, reply: Reply) -> None:
        """Ask the supervisor for the state of the local nodes."""
        self._ask_supervisor(reply)

    def act(self, node: str, action: LocalAction, reply: Reply) -> None:
        """Ask the supervisor to apply `action` to the local node `node`."""
        if node == self.name and action in ("pause", "kill", "wipe"):
            reply(
                LocalRefusal("refused", f"{node} would be unable to answer afterwards; use another node to {action} it")
            )
            return
        self._ask_supervisor(reply, node=node, action=action)

    def on_line(self, line: bytes) -> None:
        """Handle a line from the supervisor. An invalid line is logged and dropped."""
        try:
            said = msgspec.json.decode(line, type=SupervisorLine)
        except ValueError as error:
            log.warning("ignoring an invalid line from the supervisor on stdin: %s", error)
            return
        if said.do in ("cut", "heal"):
            log.warning("cut off from all peers" if said.do == "cut" else "no longer cut off")
            self.cut_off(said.do == "cut")
        if said.do == "heal":
            self.on_healed()
        if said.do == "partition":
            self.cut_from(said.members)
        answer = said.answer or said.refusal
        if answer is not None and said.id in self._pending_by_id:
            reply, timer = self._pending_by_id.pop(said.id)
            timer.cancel()
            reply(answer)

    def _ask_supervisor(self, reply: Reply, **fields: Any) -> None:
        if len(self._pending_by_id) >= PENDING_REQUESTS_MAX:
            reply(LocalRefusal("unavailable", "too many requests are waiting for `quorate up`; try again"))
            return
        self._last_request_id += 1
        number = self._last_request_id
        self._pending_by_id[number] = (reply, self.scheduler.call_later(TIMEOUT_MS, lambda: self._on_timeout(number)))
        self.emit("control", id=number, **fields)

    def _on_timeout(self, number: int) -> None:
        reply, _ = self._pending_by_id.pop(number)
        reply(LocalRefusal("unavailable", "`quorate up` did not answer in time; see its output"))
