"""The failure detector: this node's own opinion of its peers, based on the answers to its requests (§4.8.3).

A peer can be:

- *down*: there is no connection.
- *suspected*: most of its recent requests have timed out. It is asked last, and a fallback replaces it in puts. One
  answer clears the suspicion. Suspicion never changes membership.
- *slow*: it takes many times as long as the other peers. Reads ask it late, and writes still go to it. Load that slows
  all peers equally makes none of them slow.
- *silent*: it has unanswered requests and sends nothing at all (see `silence`).

Peers may be 100 ms apart, so each judgement first subtracts the peer's *distance*: its shortest recent round trip. An
average would not do, because a peer that slows down would just appear to move away. A distance therefore rises only
after a window, or if a caller has found that the network has changed (`raise_distance`).

Healthy, near peers exchange no heartbeats, because requests are better evidence than an idle link. Probes go only to
the peers that reads avoid. Timeouts during a stall of this node are not counted.

Recording an answer is on the path of every request, so it only updates a few numbers. `tick` decays the statistics of
all peers.
"""

from collections.abc import Mapping
from math import inf
from typing import Final, Literal, NamedTuple

from quorate.base.members import Votes
from quorate.dynamo.gossip.silence import SilenceDetector

HALF_LIFE_MS: Final = 1_000.0
"""The half-life of the statistics: after this time, an answer or a timeout has half of its original weight."""
SUSPICION_TIMEOUTS_MIN: Final = 3.0
"""A peer is suspected only once its count of timeouts, which decays over time, has reached this value."""
SUSPICION_RATIO: Final = 0.5
"""A peer is suspected only if more than this fraction of its recent requests have timed out."""
SLOW_ANSWER_MS: Final = 250.0
"""An answer counts as a success only if it arrives within the peer's network round trip plus this time."""
SLOW_PEER_FACTOR: Final = 8.0
"""A peer is slow if its latency, minus its network round trip, exceeds this multiple of the median for all peers."""
RELATIVELY_SLOW_MIN_MS: Final = 10.0
"""A peer is never slow if its latency exceeds its network round trip by less than this."""
TICK_INTERVAL_MS: Final = 100.0
STALL_MS: Final = 150.0
"""If a periodic call of `FailureDetector.tick` is more than this late, this node itself has stalled."""
PROBE_INTERVAL_MIN_MS: Final = 100.0
PROBE_INTERVAL_MAX_MS: Final = 5_000.0
LATENCY_WEIGHT: Final = 0.05
"""The weight of each new answer in the moving average of a peer's latency."""
AVOID_BOOTSTRAPPING_MS: Final = 2_000.0
"""Reads avoid a peer for this long after it has reported that it is bootstrapping."""
DISTANCE_WINDOW_MS: Final = 30_000.0
"""A peer's distance is its shortest round trip in the current and the previous window of this length. If its route gets
longer, the peer counts as slow until the old minimum expires."""
MOVED_MS: Final = 50.0
"""A round trip that has grown by less upsets no timeout, so the distance follows only after `DISTANCE_WINDOW_MS`."""
NEAR_ROUND_TRIP_MS: Final = 5.0
"""A peer with a shorter round trip than this is near. Reads still prefer the nearest, but timeouts are not extended."""
FARTHER_PEER_FACTOR: Final = 2.0
"""A peer counts as farther than another if even its fastest answer takes this many times the other's usual latency."""
FARTHER_PEER_GAP_MIN_MS: Final = 2.0
"""In addition to the ratio `FARTHER_PEER_FACTOR`, the two peers' round trips must differ by at least this much."""
ROUND_TRIP_JITTER_FACTOR: Final = 1.25
"""Answers from a distant peer usually take up to this multiple of its shortest round trip."""
DISTANT_PROBE_INTERVAL_MS: Final = 1_000.0

State = Literal["up", "suspected", "down"]


class PeerView(NamedTuple):
    """The detector's opinion of one peer, for status reports."""

    state: State
    reason: str
    latency_ms: float
    failures: float
    """The number of timeouts. It decays with `HALF_LIFE_MS`."""
    successes: float


class _PeerHealth:
    def __init__(self, now_ms: float) -> None:
        self.connected = False
        self.suspected = False
        self.successes = 0.0
        self.failures = 0.0
        """The number of timeouts. It decays with `HALF_LIFE_MS`."""
        self.latency_ms = 0.0
        self.distance_ms = inf
        """The shortest round trip in the current and the previous window. Infinite until the peer answers."""
        self.window_min_round_trip_ms = inf
        """The shortest round trip in the current window."""
        self.probe_interval_ms = PROBE_INTERVAL_MIN_MS
        self.probed_at_ms = now_ms
        self.reason = "not connected yet"


class FailureDetector:
    """Tracks the health of peers, by member number. Unknown peers are down."""

    def __init__(self) -> None:
        self._health_by_peer: dict[int, _PeerHealth] = {}
        self._stalled_until_ms = 0.0
        self._ticked_at_ms = 0.0
        self._window_began_ms = 0.0
        self._raised: set[int] = set()
        """The peers whose distances were raised since the last answer of any peer. An idle node does not probe them."""
        self._silence = SilenceDetector()
        self.silent: dict[int, bool] = self._silence.peers
        """The peers that have stopped responding, or have only just resumed. The dictionary is updated in place."""
        self.bootstrapping: dict[int, float] = {}
        """Maps each bootstrapping peer to the time until which reads avoid it."""
        self.slow: dict[int, int] = {}
        """The peers that were much slower than the others at the last tick."""
        self.demoted: dict[int, int] = {}
        """The members, possibly this node too, that report that they are sick or far away. They count as `slow`."""
        self.distant: dict[int, float] = {}
        """The expected round trip of each peer that is farther away than `NEAR_ROUND_TRIP_MS`."""
        self.farther: dict[int, int] = {}
        """Maps each peer that is clearly farther away than the nearest ones to its rank by distance: 1, 2, and so on.
        Demoted peers rank last. Reads ask the peers with low ranks first."""
        self.suspects: dict[int, bool] = {}
        """The connected peers that are suspected. Empty in a healthy cluster."""

    def on_connected(self, peer: int, now_ms: float) -> None:
        """Note a connection to `peer`. If it is a new one, discard all earlier observations of the peer."""
        if self._get_or_create_peer(peer, now_ms).connected:
            return  # Keep the measured round trips, or a slow peer would be mistaken for a distant one.
        state = self._health_by_peer[peer] = _PeerHealth(now_ms)
        state.connected = True
        state.reason = ""
        self._reset_peer_state(peer)

    def on_disconnected(self, peer: int, now_ms: float) -> None:
        state = self._get_or_create_peer(peer, now_ms)
        state.connected = state.suspected = False
        state.reason = "connection lost"
        self._reset_peer_state(peer)

    def forget(self, peer: int) -> None:
        """Discard all state of a peer that has left the cluster."""
        self._health_by_peer.pop(peer, None)
        self.bootstrapping.pop(peer, None)
        self.distant.pop(peer, None)
        self.farther.pop(peer, None)
        self._reset_peer_state(peer)

    def _reset_peer_state(self, peer: int) -> None:
        """Stop treating `peer` as suspected, slow or silent."""
        self.suspects.pop(peer, None)
        self.slow.pop(peer, None)
        self._silence.forget(peer)

    def on_answer(self, peer: int, latency_ms: float, weight: int = 1) -> None:
        """Record that `peer` answered after `latency_ms`. Not all answers are timed, so this one stands for `weight` of
        them."""
        state = self._health_by_peer.get(peer)
        if state is None:
            return
        if self._raised:
            self._raised.clear()
        state.latency_ms += LATENCY_WEIGHT * (latency_ms - state.latency_ms)
        if latency_ms < state.window_min_round_trip_ms:
            state.window_min_round_trip_ms = latency_ms
            if latency_ms < state.distance_ms:
                self._lower_distance(peer, state, latency_ms)
        if latency_ms < SLOW_ANSWER_MS or latency_ms - self.distant.get(peer, 0.0) < SLOW_ANSWER_MS:
            state.successes += weight
            if state.suspected:
                self._clear_suspicion(peer, state)

    def raise_distance(self, peer: int, round_trip_ms: float) -> None:
        """Adopt a much longer round trip to `peer`, whose cause is the network. Any faster answer lowers it again."""
        state = self._health_by_peer.get(peer)
        if state is not None and round_trip_ms >= state.distance_ms + MOVED_MS:
            state.distance_ms = state.window_min_round_trip_ms = round_trip_ms
            state.latency_ms = max(state.latency_ms, round_trip_ms)
            self.distant[peer] = ROUND_TRIP_JITTER_FACTOR * round_trip_ms
            self._raised.add(peer)

    def _lower_distance(self, peer: int, state: _PeerHealth, distance_ms: float) -> None:
        """Record a new shortest round trip to `peer`."""
        if state.distance_ms < inf:
            # The peer's distance has dropped. Its average latency still includes the old distance, so subtract the
            # difference.
            state.latency_ms = max(distance_ms, state.latency_ms - (state.distance_ms - distance_ms))
        elif distance_ms > NEAR_ROUND_TRIP_MS:
            self.distant[peer] = ROUND_TRIP_JITTER_FACTOR * distance_ms
        state.distance_ms = distance_ms

    def on_result(self, peer: int) -> None:
        """Record a success without a latency, for a forwarded request whose duration depended on other nodes too."""
        state = self._health_by_peer.get(peer)
        if state is not None:
            state.successes += 1.0
            if state.suspected:
                self._clear_suspicion(peer, state)

    def _clear_suspicion(self, peer: int, state: _PeerHealth) -> None:
        state.suspected = False
        state.failures = 0.0
        state.reason = ""
        state.probe_interval_ms = PROBE_INTERVAL_MIN_MS
        del self.suspects[peer]

    def on_timeout(self, peer: int, waited_ms: float, now_ms: float) -> None:
        """Record that a request sent to `peer` `waited_ms` ago has timed out."""
        if now_ms - waited_ms < self._stalled_until_ms:
            return
        state = self._get_or_create_peer(peer, now_ms)
        state.failures += 1.0
        if state.failures >= SUSPICION_TIMEOUTS_MIN and state.failures > SUSPICION_RATIO * (
            state.failures + state.successes
        ):
            reason = f"{state.failures:.0f} recent requests were not answered, and {state.successes:.0f} were"
            self.suspect(peer, now_ms, reason)

    def suspect(self, peer: int, now_ms: float, reason: str) -> None:
        """Suspect `peer` until its next answer."""
        state = self._get_or_create_peer(peer, now_ms)
        if state.connected and not state.suspected:
            state.suspected = True
            state.reason = reason
            state.probe_interval_ms = PROBE_INTERVAL_MIN_MS
            state.probed_at_ms = now_ms
            self.suspects[peer] = True

    def on_not_ready(self, peer: int, now_ms: float) -> None:
        """Record that `peer` is bootstrapping, so that reads avoid it for a while."""
        self.bootstrapping[peer] = now_ms + AVOID_BOOTSTRAPPING_MS

    def tick(self, now_ms: float) -> None:
        """Decay all observations, and recompute which peers are slow or distant. Call it every `TICK_INTERVAL_MS`."""
        elapsed_ms = now_ms - self._ticked_at_ms
        self._ticked_at_ms = now_ms
        factor = 0.5 ** (elapsed_ms / HALF_LIFE_MS)
        for state in self._health_by_peer.values():
            state.successes *= factor
            state.failures *= factor
        if now_ms - self._window_began_ms >= DISTANCE_WINDOW_MS:
            self._window_began_ms = now_ms
            for state in self._health_by_peer.values():
                if state.window_min_round_trip_ms < inf:
                    state.distance_ms = state.window_min_round_trip_ms
                    state.window_min_round_trip_ms = inf
        self.distant = {
            peer: ROUND_TRIP_JITTER_FACTOR * state.distance_ms
            for peer, state in self._health_by_peer.items()
            if NEAR_ROUND_TRIP_MS < state.distance_ms < inf
        }
        self.slow = self._find_slow_peers() | self.demoted
        self.farther = self._rank_farther_peers()
        if self.bootstrapping:
            self.bootstrapping = {peer: until_ms for peer, until_ms in self.bootstrapping.items() if now_ms < until_ms}

    def _find_slow_peers(self) -> dict[int, int]:
        connected = {peer: state.latency_ms for peer, state in self._health_by_peer.items() if state.connected}
        latencies = {peer: self._subtract_round_trip(peer, latency_ms) for peer, latency_ms in connected.items()}
        known = sorted(latencies[peer] for peer, latency_ms in connected.items() if latency_ms > 0.0)
        if len(known) < 2:
            return {}
        limit_ms = max(RELATIVELY_SLOW_MIN_MS, SLOW_PEER_FACTOR * known[(len(known) - 1) // 2])
        return {peer: 1 for peer, latency_ms in latencies.items() if latency_ms > limit_ms}

    def _subtract_round_trip(self, peer: int, waited_ms: float) -> float:
        return max(0.0, waited_ms - self.distant.get(peer, 0.0))

    def _rank_farther_peers(self) -> dict[int, int]:
        """Group the peers by distance, and return the rank of each peer outside the nearest group."""
        known = {peer: state for peer, state in self._health_by_peer.items() if state.distance_ms < inf}
        least_ms = {peer: state.latency_ms if peer in self.slow else state.distance_ms for peer, state in known.items()}
        farther: dict[int, int] = {}
        group = 0
        usual_ms = inf
        for peer in sorted(least_ms, key=least_ms.__getitem__):
            is_farther = least_ms[peer] > max(FARTHER_PEER_FACTOR * usual_ms, usual_ms + FARTHER_PEER_GAP_MIN_MS)
            group += is_farther
            if is_farther or usual_ms == inf:
                usual_ms = max(least_ms[peer], known[peer].latency_ms)
            if group:
                farther[peer] = group
        for peer in self.demoted:
            if peer in self._health_by_peer:  # Its distance may be outdated, because few of its answers are awaited.
                farther[peer] = farther.get(peer, 0) + group + 1
        return farther

    def update_silent_peers(
        self, quiet_ms: Mapping[int, float], now_ms: float, hosts: Votes | None = None
    ) -> list[int]:
        """Update `silent`, and return the peers that have newly fallen silent.

        `quiet_ms` is how long each peer has been silent while a request was outstanding. Former members are ignored.
        """
        judged_ms = {
            peer: self._subtract_round_trip(peer, quiet)
            for peer, quiet in quiet_ms.items()
            if peer in self._health_by_peer
        }
        usual_ms = {peer: self._subtract_round_trip(peer, self._health_by_peer[peer].latency_ms) for peer in judged_ms}
        others = len(self._health_by_peer)
        far = {peer for peer in self.distant if peer in self.farther}
        if others - len(far) < 2:
            far.clear()  # With only one near peer, the fault could be at either end, so count far peers too.
        return self._silence.update(judged_ms, usual_ms, others - len(far), now_ms, far, hosts)

    def on_own_stall(self, now_ms: float) -> None:
        """Note that this node was stalled until `now_ms`. Timeouts of requests sent before then are ignored."""
        self._stalled_until_ms = now_ms

    def ms_since_last_stall(self, now_ms: float) -> float:
        """How long this node has run without a stall. If a tick is overdue, the node has just stalled, so return 0."""
        return 0.0 if now_ms - self._ticked_at_ms > TICK_INTERVAL_MS + STALL_MS else now_ms - self._stalled_until_ms

    def due_probes(self, now_ms: float, is_demoted: bool = False) -> list[int]:
        """Return the suspected, slow, silent and distant peers to ping now. Pings to a suspected peer back off.

        `is_demoted` is about this node. A demoted node repeats its verdict to all peers, so it exchanges fewer pings.
        """
        due = []
        unwell = {*self.suspects, *(self.slow.keys() - self.demoted.keys()), *self.silent} & self._health_by_peer.keys()
        for peer in sorted(unwell | ({*self.distant, *self.farther} - self._raised)):
            state = self._health_by_peer[peer]
            is_rare = is_demoted or peer in self.demoted
            calm_interval_ms = PROBE_INTERVAL_MAX_MS if is_rare else DISTANT_PROBE_INTERVAL_MS
            interval_ms = state.probe_interval_ms if peer in unwell else calm_interval_ms
            if now_ms - state.probed_at_ms >= interval_ms:
                state.probed_at_ms = now_ms
                if state.suspected:
                    state.probe_interval_ms = min(2 * state.probe_interval_ms, PROBE_INTERVAL_MAX_MS)
                due.append(peer)
        return due

    def latency_ms(self, peer: int) -> float:
        """Return the moving average of the peer's latency, or 0 if it has never answered."""
        state = self._health_by_peer.get(peer)
        return state.latency_ms if state is not None else 0.0

    def distance_ms(self, peer: int) -> float:
        """Return the peer's shortest recent round trip, or 0 if it has never answered."""
        state = self._health_by_peer.get(peer)
        return state.distance_ms if state is not None and state.distance_ms < inf else 0.0

    def view(self, peer: int, now_ms: float) -> PeerView:
        """Return the state of `peer` and the reason for it, for status reports."""
        state = self._get_or_create_peer(peer, now_ms)
        opinion: State = "down" if not state.connected else "suspected" if state.suspected else "up"
        reason = state.reason
        if not reason and peer in self.slow:
            reason = "responds much more slowly than other nodes, so reads try it last"
        if not reason and peer in self.silent:
            reason = "has stopped responding, so reads try it last"
        return PeerView(opinion, reason, state.latency_ms, state.failures, state.successes)

    def _get_or_create_peer(self, peer: int, now_ms: float) -> _PeerHealth:
        state = self._health_by_peer.get(peer)
        if state is None:
            state = self._health_by_peer[peer] = _PeerHealth(now_ms)
        return state
