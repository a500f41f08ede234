"""The failure detector: which peers answer, as this node alone has seen it from its own requests (SOSP 2007, §4.8.3).

Suspicion, not a switch. Every answer and every failure of a request moves a decaying ratio; a peer whose requests
mostly fail is *suspected*, which means asked last and replaced by a fallback in a put, and never more than that: being
down is an opinion of this node, not a change of membership. A peer without a connection is *down*.

Members may be a hundred milliseconds apart, so every judgement goes by how much longer an answer took than the peer's
*distance*: the shortest round trip of the last `DISTANCE_WINDOW_MS` or more. A peer that is far is no worse for it,
and one that is near and begins to take as long is found as if all were near. Distances up to `NEAR_MS` are left out of
account, so that a cluster in one place pays nothing for them.

A peer whose answers take many times as long as those of the others is *slow*: it is asked late in reads, and still
written to, so that its latency stays known. It is told by comparison, so load that slows all alike
makes nobody slow. A peer that owes answers and says nothing at all is *silent* long before it is suspected, and asked
last as well (see `silence`).

There are no heartbeats between healthy peers that are near: traffic is the evidence. Probes are due only towards peers
that do not answer or are slow, to suspects at intervals that double, so that a recovered peer is noticed without
traffic; and now and then towards the farther ones, which reads avoid, so that their distance stays known.

A node that is sick itself sees everybody fail. So the detector is told of its own stalls, and counts no timeout of a
request that was in flight during one.

Invariants: state is a function of what was reported and of `now_ms`, which is always an argument; success clears
suspicion at once, because an answer is proof; memory is one small object a peer. An answer costs two additions, since
there are three of them for every put; the decay is done for all at once by `tick`.

Rejected: phi-accrual over heartbeat arrivals (it measures an idle link, not whether requests succeed), and a fixed
count of timeouts (a busy peer that fails one in a hundred would be down all the time, an idle one never), and the
average latency for the distance (a peer that is getting slower would move away, and never be found slow).
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final, Literal, NamedTuple

from quorate.dynamo.gossip.silence import Silence

HALF_LIFE_MS: Final = 1_000.0
"""After this long an observation weighs half."""
FAILURES_MIN: Final = 3.0
"""Decayed failures that must have been seen before a peer is suspected at all."""
SUSPICION_RATIO: Final = 0.5
SLOW_MS: Final = 250.0
"""An answer that took so much longer than its distance neither clears a suspicion nor speaks against one: its request
was given up long ago."""
RELATIVELY_SLOW: Final = 8.0
"""A peer is slow if its latency, without its distance, is so many times that of the faster half of the peers …"""
RELATIVELY_SLOW_MIN_MS: Final = 10.0
"""… and at least this."""
TICK_INTERVAL_MS: Final = 100.0
PROBE_INTERVAL_MIN_MS: Final = 100.0
PROBE_INTERVAL_MAX_MS: Final = 5_000.0
LATENCY_WEIGHT: Final = 0.05
BEING_FILLED_MS: Final = 2_000.0
"""For so long after a peer's last word that it is being filled it is not asked first."""
DISTANCE_WINDOW_MS: Final = 30_000.0
"""A path that has become longer is believed after one to two of these without a faster answer. Until then the peer is
slow."""
NEAR_MS: Final = 5.0
"""Up to this a distance is left out of account in all judgements but the order to ask."""
FARTHER: Final = 2.0
"""A peer is farther than another if even its fastest answer takes so many times as long as the other usually does …"""
FARTHER_MIN_MS: Final = 2.0
"""… and so much longer."""
JITTER: Final = 1.25
"""On a long way answers usually take up to so many times the distance."""
DISTANT_PROBE_INTERVAL_MS: Final = 1_000.0

State = Literal["up", "suspected", "down"]


class PeerView(NamedTuple):
    """What people see of the detector's opinion of one peer."""

    state: State
    reason: str
    latency_ms: float
    failures: float
    successes: float


class _Peer:
    __slots__ = (
        "connected",
        "distance_ms",
        "failures",
        "latency_ms",
        "least_ms",
        "probe_interval_ms",
        "probed_at_ms",
        "reason",
        "successes",
        "suspected",
    )

    def __init__(self, now_ms: float) -> None:
        self.connected = False
        self.suspected = False
        self.successes = 0.0
        self.failures = 0.0
        self.latency_ms = 0.0
        self.distance_ms = inf
        """The shortest round trip since the beginning of the window before this one; infinite: it never answered."""
        self.least_ms = inf
        """The same of this window."""
        self.probe_interval_ms = PROBE_INTERVAL_MIN_MS
        self.probed_at_ms = now_ms
        self.reason = "not connected yet"


class FailureDetector:
    """Opinions about peers, by member number. Unknown peers are down."""

    def __init__(self) -> None:
        self._peers: dict[int, _Peer] = {}
        self._stalled_until_ms = 0.0
        self._ticked_at_ms = 0.0
        self._window_began_ms = 0.0
        self._silence = Silence()
        self.silent: dict[int, bool] = self._silence.peers
        """The peers that owe answers and say nothing, or did so just now; always the same dictionary."""
        self.being_filled: dict[int, float] = {}
        """The peers that are being filled, and answer some reads by saying so → until when that is assumed."""
        self.slow: dict[int, int] = {}
        """The peers that are slow by comparison; as of the last tick."""
        self.distant: dict[int, float] = {}
        """The peers that are not near → for how long an answer of theirs may be under way."""
        self.farther: dict[int, int] = {}
        """The peers that clearly take longer than the nearest ones, for their distance or because they are slow → the
        place of their group in the order to ask them, from 1; as of the last tick."""
        self.suspects: dict[int, bool] = {}
        """The suspected and connected peers: what the hot path looks at, empty in a healthy cluster."""

    def on_connected(self, peer: int, now_ms: float) -> None:
        """A connection with `peer` is there: start with a clean slate."""
        state = self._peers[peer] = _Peer(now_ms)
        state.connected = True
        state.reason = ""
        self.suspects.pop(peer, None)
        self.slow.pop(peer, None)
        self._silence.forget(peer)

    def on_disconnected(self, peer: int, now_ms: float, reason: str = "connection lost") -> None:
        state = self._of(peer, now_ms)
        state.connected = False
        state.reason = reason
        state.suspected = False
        self.suspects.pop(peer, None)
        self.slow.pop(peer, None)
        self._silence.forget(peer)

    def forget(self, peer: int) -> None:
        """It is no member any more."""
        self._peers.pop(peer, None)
        self.suspects.pop(peer, None)
        self.slow.pop(peer, None)
        self.being_filled.pop(peer, None)
        self.distant.pop(peer, None)
        self.farther.pop(peer, None)
        self._silence.forget(peer)

    def on_answer(self, peer: int, latency_ms: float, weight: int = 1) -> None:
        """`peer` answered a request `latency_ms` after it was sent; it stands for `weight` requests."""
        state = self._peers.get(peer)
        if state is None:
            return
        state.latency_ms += LATENCY_WEIGHT * (latency_ms - state.latency_ms)
        if latency_ms < state.least_ms:
            state.least_ms = latency_ms
            if latency_ms < state.distance_ms:
                self._come_nearer(peer, state, latency_ms)
        if latency_ms < SLOW_MS or latency_ms - self.distant.get(peer, 0.0) < SLOW_MS:
            state.successes += weight
            if state.suspected:
                self._clear(peer, state)

    def _come_nearer(self, peer: int, state: _Peer, distance_ms: float) -> None:
        if state.distance_ms < inf:
            # The way is shorter than it was, also for the answers that the average is of.
            state.latency_ms = max(distance_ms, state.latency_ms - (state.distance_ms - distance_ms))
        elif distance_ms > NEAR_MS:
            self.distant[peer] = JITTER * distance_ms
        state.distance_ms = distance_ms

    def on_result(self, peer: int) -> None:
        """`peer` answered, in time, a request that it could not do alone: that says nothing of its own latency."""
        state = self._peers.get(peer)
        if state is not None:
            state.successes += 1.0
            if state.suspected:
                self._clear(peer, state)

    def _clear(self, peer: int, state: _Peer) -> None:
        state.suspected = False
        state.failures = 0.0
        state.reason = ""
        state.probe_interval_ms = PROBE_INTERVAL_MIN_MS
        del self.suspects[peer]

    def on_timeout(self, peer: int, waited_ms: float, now_ms: float) -> None:
        """A request to `peer`, sent `waited_ms` ago, has had no answer in the time it was given."""
        if now_ms - waited_ms < self._stalled_until_ms:
            return
        state = self._of(peer, now_ms)
        state.failures += 1.0
        if state.failures >= FAILURES_MIN and state.failures > SUSPICION_RATIO * (state.failures + state.successes):
            reason = f"{state.failures:.0f} requests unanswered lately, against {state.successes:.0f} answered"
            self.suspect(peer, now_ms, reason)

    def suspect(self, peer: int, now_ms: float, reason: str) -> None:
        """Until its next answer."""
        state = self._of(peer, now_ms)
        if state.connected and not state.suspected:
            state.suspected = True
            state.reason = reason
            state.probe_interval_ms = PROBE_INTERVAL_MIN_MS
            state.probed_at_ms = now_ms
            self.suspects[peer] = True

    def on_not_ready(self, peer: int, now_ms: float) -> None:
        """`peer` said that its copy is being filled: it is well, and no use for reads."""
        self.being_filled[peer] = now_ms + BEING_FILLED_MS

    def tick(self, now_ms: float) -> None:
        """Let all observations fade. Call about every `TICK_INTERVAL_MS`; a longer pause fades them more."""
        elapsed_ms = now_ms - self._ticked_at_ms
        self._ticked_at_ms = now_ms
        factor = 0.5 ** (elapsed_ms / HALF_LIFE_MS)
        for state in self._peers.values():
            state.successes *= factor
            state.failures *= factor
        if now_ms - self._window_began_ms >= DISTANCE_WINDOW_MS:
            self._window_began_ms = now_ms
            for state in self._peers.values():
                if state.least_ms < inf:
                    state.distance_ms, state.least_ms = state.least_ms, inf
        self.distant = {
            peer: JITTER * state.distance_ms for peer, state in self._peers.items() if NEAR_MS < state.distance_ms < inf
        }
        self.slow = self._slow_peers()
        self.farther = self._farther_peers()
        if self.being_filled:
            self.being_filled = {peer: until_ms for peer, until_ms in self.being_filled.items() if now_ms < until_ms}

    def _slow_peers(self) -> dict[int, int]:
        connected = {peer: state.latency_ms for peer, state in self._peers.items() if state.connected}
        latencies = {peer: self._beyond_distance(peer, latency_ms) for peer, latency_ms in connected.items()}
        known = sorted(latencies[peer] for peer, latency_ms in connected.items() if latency_ms > 0.0)
        if len(known) < 2:
            return {}
        limit_ms = max(RELATIVELY_SLOW_MIN_MS, RELATIVELY_SLOW * known[(len(known) - 1) // 2])
        return {peer: 1 for peer, latency_ms in latencies.items() if latency_ms > limit_ms}

    def _beyond_distance(self, peer: int, waited_ms: float) -> float:
        return max(0.0, waited_ms - self.distant.get(peer, 0.0))

    def _farther_peers(self) -> dict[int, int]:
        """Under load the fastest answers of near peers differ by chance, so each is compared with a usual one."""
        known = {peer: state for peer, state in self._peers.items() if state.distance_ms < inf}
        least_ms = {peer: state.latency_ms if peer in self.slow else state.distance_ms for peer, state in known.items()}
        farther: dict[int, int] = {}
        group, usual_ms = 0, inf
        for peer in sorted(least_ms, key=least_ms.__getitem__):
            is_farther = least_ms[peer] > max(FARTHER * usual_ms, usual_ms + FARTHER_MIN_MS)
            group += is_farther
            if is_farther or usual_ms == inf:
                usual_ms = max(least_ms[peer], known[peer].latency_ms)
            if group:
                farther[peer] = group
        return farther

    def judge_silence(self, quiet_ms: Mapping[int, float], now_ms: float) -> list[int]:
        """Who is silent? `quiet_ms`: peer → for how long it has owed an answer and said nothing.

        Gives the peers that were not silent at the last look and are now. Who is no peer any more, and may still owe an
        answer, is not judged.
        """
        judged_ms = {
            peer: self._beyond_distance(peer, quiet) for peer, quiet in quiet_ms.items() if peer in self._peers
        }
        usual_ms = {peer: self._beyond_distance(peer, self._peers[peer].latency_ms) for peer in judged_ms}
        others = len(self._peers)
        far = {peer for peer in self.distant if peer in self.farther}
        if others - len(far) < 2:
            far.clear()  # One near peer does not show that this node hears others.
        return self._silence.judge(judged_ms, usual_ms, others - len(far), now_ms, far)

    def on_own_stall(self, now_ms: float) -> None:
        """This node itself stood still until `now_ms`: timeouts of what was in flight say nothing about peers."""
        self._stalled_until_ms = now_ms

    def due_probes(self, now_ms: float) -> list[int]:
        """Suspected, slow, silent and farther peers to probe now. The interval of a suspected one doubles with every
        probe."""
        due = []
        unwell = {*self.suspects, *self.slow, *self.silent}
        for peer in sorted(unwell | self.distant.keys() | self.farther.keys()):
            state = self._peers[peer]
            interval_ms = state.probe_interval_ms if peer in unwell else DISTANT_PROBE_INTERVAL_MS
            if now_ms - state.probed_at_ms >= interval_ms:
                state.probed_at_ms = now_ms
                if state.suspected:
                    state.probe_interval_ms = min(2 * state.probe_interval_ms, PROBE_INTERVAL_MAX_MS)
                due.append(peer)
        return due

    def latency_ms(self, peer: int) -> float:
        """A moving average of the peer's recent latency; 0 if it never answered."""
        state = self._peers.get(peer)
        return state.latency_ms if state is not None else 0.0

    def distance_ms(self, peer: int) -> float:
        """The shortest round trip of late; 0 if it never answered."""
        state = self._peers.get(peer)
        return state.distance_ms if state is not None and state.distance_ms < inf else 0.0

    def view(self, peer: int, now_ms: float) -> PeerView:
        """The opinion of `peer`, with the reason for it."""
        state = self._of(peer, now_ms)
        opinion: State = "down" if not state.connected else "suspected" if state.suspected else "up"
        reason = state.reason
        if not reason and peer in self.slow:
            reason = "answers take many times as long as those of other nodes: asked last in reads"
        if not reason and peer in self.silent:
            reason = "owes answers and says nothing: asked last in reads"
        return PeerView(opinion, reason, state.latency_ms, state.failures, state.successes)

    def _of(self, peer: int, now_ms: float) -> _Peer:
        state = self._peers.get(peer)
        if state is None:
            state = self._peers[peer] = _Peer(now_ms)
        return state
