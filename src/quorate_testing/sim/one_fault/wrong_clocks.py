"""The workload `clocks`: one host after another has a wrong or stopped clock, and no answer may change.

Clients compare `TIME`, TTLs and locks with the true time, and read a growing number from its leader. A *frozen* host
is paused with all its clocks stopped, as a virtual machine can be. It cannot know that until it hears from a peer, so
the bound on the time is wider around that fault. A read is never stale.
"""

from itertools import count
from math import inf
from typing import Any, Final

from quorate.base import steps
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_FAULT
from quorate_testing.sim.machine.clocks import WALL_START_MS
from quorate_testing.sim.mixed.redis_port import Words
from quorate_testing.sim.one_fault.clients import CONFLICTS
from quorate_testing.sim.one_fault.run import OneFaultSimulation

TIME_CHECK: Final = "time"
STALE_READ_CHECK: Final = "stale read"
ERROR_MS_MAX: Final = 500
"""How far a node's time, and so the end of a TTL or a lock, may be from the true time."""
THAW_MS: Final = 5_000
"""A host that was frozen has heard from a peer after this long."""
JUMP, STOP, RESTART, FREEZE = "clock jump", "stopped clock", "start with a wrong clock", "frozen host"
_YEAR_MS: Final = 365 * 86_400_000
_ERRORS_MS: Final = (300, 900, 2_000, 40_000, 7_200_000, 3 * _YEAR_MS)
_TTLS_MS: Final = (800, 1_500, 3_000)
_NUMBER_KEY: Final = "none:number"


class ClockSimulation(OneFaultSimulation):
    def _boot(self) -> None:
        self._names = count(1)
        self._frozen_ms: list[tuple[float, float]] = []
        """When each freeze began, and its length."""
        self._acknowledged_number = 0
        self._lock_ends_ms = -inf
        for host in self._hosts:
            self._set_clocks(host, self._rng.uniform(-10, 10))
        super()._boot()

    def _run_clients(self) -> None:
        rng = self._rng
        turns = [self._check_time, self._take_lock, self._take_lock, self._write_number, *[self._watch_ttl] * 4]
        ended: list[None] = []

        async def repeat(number: int) -> None:
            own_rng = self.cluster.streams.stream("client", number)
            while not self._clients.is_stopping:
                await self.sleep(own_rng.exponential(100))
                await turns[number](own_rng)

        for number in range(len(turns)):
            steps.run(repeat(number), ended.append)
        ends_ms = self.now_ms() + 1000 * self.options.seconds
        while self.now_ms() < ends_ms:
            self._advance_to_change(rng.uniform(200, 1_000))
            self._disturb_clocks(rng.choice((JUMP, STOP, RESTART, FREEZE)))
            self._wait(self._is_ready, "a host did not recover")
        self._clients.is_stopping = True
        self._wait(lambda: len(ended) == len(turns), "a request was never answered")

    # --- Faults ---

    def _disturb_clocks(self, kind: str) -> None:
        rng = self._rng
        leader = self._number_leader()
        host = next(one for one in self._hosts if leader in one) if kind == FREEZE else rng.choice(self._hosts)
        error_ms = rng.choice(_ERRORS_MS) * rng.choice((1, -1))
        self._faults[kind] += 1
        self._note(KIND_FAULT, f"FAULT {kind} of {host}" + (f": {error_ms} ms" if kind in (JUMP, RESTART) else ""))
        if kind == FREEZE:
            self._freeze(host, leader, int(rng.uniform(400, 2_500)))
        elif kind == STOP:
            for number in host:
                self.cluster.machines[number].clock.stop_wall()
        else:
            self._set_clocks(host, error_ms)
        if kind == RESTART:
            self._inject("kill", host, 100)
        self._advance_to_change(THAW_MS if kind == FREEZE else rng.uniform(1_000, 3_000))
        self._set_clocks(host, 0)
        self._advance_to_change(rng.uniform(200, 1_000))

    def _set_clocks(self, host: list[int], error_ms: float) -> None:
        for number in host:
            self.cluster.machines[number].clock.set_wall(WALL_START_MS + self.now_ms() + error_ms)

    def _number_leader(self) -> int:
        partition = self.cluster.locate(b"none", b"number")
        voters = tuple(sorted(self.cluster.replicas(partition)))
        node = self.cluster.machines[voters[0]].node
        return (node is not None and node.consensus.groups.known_leader(voters)) or voters[0]

    def _freeze(self, host: list[int], leader: int, length_ms: int) -> None:
        """Freeze a leader while a read's confirmation is on its way. The next read arrives before that and all news."""
        links = [pair for pair in self._links_of(host) if pair[1] in host]
        for pair in links:
            self.cluster.network.block(*pair)
        self._read_number_at(leader)
        self._advance_to_change(10)
        self._frozen_ms.append((self.now_ms(), length_ms))
        self._faulty = self._unreachable = host
        for number in host:
            clock = self.cluster.machines[number].clock
            clock.suspend(length_ms)
            clock.jump(-length_ms)
        self._pause(host, length_ms)
        self._read_number_at(leader)
        self._advance_to_change(20)
        for pair in links:
            self.cluster.network.unblock(*pair)
        self._faulty = self._unreachable = []

    # --- Clients and their checks ---

    async def _call(self, rng: SeededRng, *words: str) -> Any:
        (reply,) = (await self.send(rng, 0, [words])).replies
        self._clients.counts[f"{words[0]} {'failed' if _has_failed(reply) else 'ok'}"] += 1
        return reply

    def _error_ms_max(self, since_ms: float) -> float:
        """The bound for a check that spans the time from `since_ms` until now."""
        frozen_ms = [length_ms for at_ms, length_ms in self._frozen_ms if at_ms + length_ms + THAW_MS > since_ms]
        return ERROR_MS_MAX + max(frozen_ms, default=0)

    def _report(self, check: str, text: str) -> None:
        self._violations.append(Violation(check, f"at {self.now_ms():.0f} ms, {text}"))

    async def _check_time(self, rng: SeededRng) -> None:
        sent_ms = self.now_ms()
        reply = await self._call(rng, "TIME")
        if not _has_failed(reply):
            time_ms = 1000 * int(reply[0]) + int(reply[1]) / 1000 - WALL_START_MS
            if max(sent_ms - time_ms, time_ms - self.now_ms()) > self._error_ms_max(sent_ms):
                self._report(TIME_CHECK, f"TIME is off by {time_ms - sent_ms:.0f} ms")

    async def _watch_ttl(self, rng: SeededRng) -> None:
        key, ttl_ms = f"{rng.choice(CONFLICTS)}:ttl{next(self._names)}", rng.choice(_TTLS_MS)
        set_ms = self.now_ms()
        if _has_failed(await self._call(rng, "SET", key, "v", "PX", str(ttl_ms))):
            return
        latest_end_ms = self.now_ms() + ttl_ms
        while not self._clients.is_stopping:
            await self.sleep(rng.exponential(300))
            sent_ms = self.now_ms()
            reply = await self._call(rng, "GET", key)
            error_ms = self._error_ms_max(set_ms)
            if reply is None and self.now_ms() < set_ms + ttl_ms - error_ms:
                self._report(TIME_CHECK, f"{key} has expired {set_ms + ttl_ms - self.now_ms():.0f} ms early")
            if sent_ms > latest_end_ms + error_ms:
                if reply is not None and not _has_failed(reply):
                    self._report(TIME_CHECK, f"{key} still exists {sent_ms - latest_end_ms:.0f} ms after its end")
                return

    async def _take_lock(self, rng: SeededRng) -> None:
        ttl_ms, sent_ms = rng.choice(_TTLS_MS), self.now_ms()
        reply = await self._call(rng, "SET", "none:lock", f"holder{next(self._names)}", "NX", "PX", str(ttl_ms))
        if reply is None or _has_failed(reply):
            return
        # A reply may arrive after its lock has ended, and so after the next holder's reply.
        is_held = self.now_ms() < sent_ms + ttl_ms - self._error_ms_max(sent_ms)
        if is_held and self.now_ms() < self._lock_ends_ms - self._error_ms_max(sent_ms - max(_TTLS_MS)):
            self._report(TIME_CHECK, f"a lock has two holders for {self._lock_ends_ms - self.now_ms():.0f} ms")
        self._lock_ends_ms = max(self._lock_ends_ms, sent_ms + ttl_ms)

    async def _write_number(self, rng: SeededRng) -> None:
        reply = await self._call(rng, "INCR", _NUMBER_KEY)
        if not _has_failed(reply):
            self._acknowledged_number = reply

    def _read_number_at(self, member: int) -> None:
        acknowledged = self._acknowledged_number
        read: Words = ("GET", _NUMBER_KEY)

        def check(replies: list[Any]) -> None:
            self._clients.counts["GET at the leader"] += 1
            if not _has_failed(replies[0]) and int(replies[0] or 0) < acknowledged:
                self._report(STALE_READ_CHECK, f"n{member} read {replies[0]} after {acknowledged} was acknowledged")

        steps.run(self._exchange(member, 0, [read]), check)


def _has_failed(reply: Any) -> bool:
    return not isinstance(reply, str | bytes | int | list | None)
