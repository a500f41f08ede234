"""Chooses the node that Sentinel clients use as their master, and announces when that changes.

The master is the first ready node of `View.candidates`. All nodes of a region have that list, so they agree without a
vote. While they disagree, no data is at risk, because any node serves any key.

While the first candidate is healthy, it is also the leader of the default bucket. Always naming the current leader
instead would switch masters more often, and at each switch some clients drop their connections and resend commands.

Nodes start probing each other's readiness only after a client has used one of them as a Sentinel.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp.peers.topology import Topology
from quorate.api.resp.subscriptions import Subscriptions
from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.base.tasks import Tasks
from quorate.interface.store import Store
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate.net.address import split_address

PROBE_QUESTION: Final = [b"SENTINEL"]
_PROBE_INTERVAL_MS: Final = 200
_DISCONNECT_AFTER_TICKS: Final = 10
"""After this many probe intervals without a ready node, this node disconnects its clients so that they try another."""


class Sentinel:
    """Tracks which node Sentinel clients should use as their master."""

    def __init__(
        self,
        store: Store,
        topology: Topology,
        subscriptions: Subscriptions,
        tasks: Tasks,
        disconnect_clients: Callable[[], None],
    ) -> None:
        self._store, self._topology, self._subscriptions = store, topology, subscriptions
        self._tasks, self._disconnect_clients = tasks, disconnect_clients
        self.name = SENTINEL_NAME
        self.master: Member | None = None
        """The most recently chosen master. It keeps its value while `is_down` is true."""
        self.is_down = True
        """True if no ready node is known."""
        self._is_ready_by_member: dict[int, bool] = {}
        """The results of the latest probes, for the master and the candidates before it."""
        self._probes_in_flight: set[int] = set()
        self._waiters: list[Callable[[None], None]] = []
        self._down_ticks = 0
        self._probe_task = tasks.add("sentinel", self._probe_and_choose)

    def watch(self) -> None:
        """Start probing the master, and make the other nodes do so too, because this node may be the next to fail."""
        if self._probe_task.state == "idle":
            self._probe_task.wake()
            self._store.notifications.ask(PROBE_QUESTION, lambda answers: None)

    def when_chosen(self, resume: Callable[[None], None]) -> None:
        """Call `resume` once `master` and `is_down` are up to date. This waits for a probe if a candidate is new or has
        become unreachable, because clients ask as soon as their connection breaks, and some give up if they get a dead
        address."""
        self.watch()
        for number, is_ready in list(self._is_ready_by_member.items()):
            if is_ready and not self._store.reachable(number):
                del self._is_ready_by_member[number]
        self._waiters.append(resume)
        self._choose_master()

    def answer_probe(self) -> list[bytes]:
        """Answer a peer's readiness probe. An empty reply means ready, so nodes of release 0.11.0, which ignore the
        probe, count as ready."""
        self._probe_task.wake()
        return [] if self._is_ready_here() else [b"UNREADY"]

    def _is_ready_here(self) -> bool:
        return not (self._tasks.stopped or self._store.lacking())

    def _probe_and_choose(self) -> float:
        for number in list(self._is_ready_by_member):
            self._probe_member(number)
        self._choose_master()
        self._down_ticks = self._down_ticks + 1 if self.is_down else 0
        if self._down_ticks == _DISCONNECT_AFTER_TICKS and self.master is not None:
            self._disconnect_clients()  # Many clients ask for the master only when they reconnect.
        return _PROBE_INTERVAL_MS

    def _probe_member(self, number: int) -> None:
        if number not in self._probes_in_flight:
            self._probes_in_flight.add(number)
            self._store.notifications.ask(PROBE_QUESTION, partial(self._on_probed, number), number)

    def _on_probed(self, number: int, answer: list[bytes] | Failure) -> None:
        self._probes_in_flight.remove(number)
        self._is_ready_by_member[number] = answer == []
        self._choose_master()

    def _choose_master(self) -> None:
        chosen, consulted = None, {}
        for member in self._topology.view().candidates if self._store.serves else ():
            if member.number == self._store.self_number():
                is_ready = self._is_ready_here()
            elif member.number in self._is_ready_by_member:
                is_ready = consulted[member.number] = self._is_ready_by_member[member.number]
            else:
                self._probe_member(member.number)
                return
            if is_ready:
                chosen = member
                break
        self._is_ready_by_member = consulted
        self._switch_master(chosen)
        waiting, self._waiters = self._waiters, []
        for resume in waiting:
            resume(None)

    def _switch_master(self, new: Member | None) -> None:
        old, was_down = self.master, self.is_down
        self.master, self.is_down = new or old, new is None
        if old is None:
            return
        has_moved = new is not None and new.client_address != old.client_address
        if has_moved or self.is_down != was_down:
            # node-redis misses +switch-master, and asks for the master again only after +sdown or -sdown.
            self._publish_event(b"+sdown" if has_moved or self.is_down else b"-sdown", f"master {self.name}", old)
        if new is not None and has_moved:
            self._publish_event(b"+switch-master", self.name, old, new)

    def _publish_event(self, channel: bytes, subject: str, *members: Member) -> None:
        addresses = [str(part) for member in members for part in split_address(member.client_address)]
        self._subscriptions.deliver(channel, " ".join([subject, *addresses]).encode(), sharded=False)
