"""Detects within tens of milliseconds that a peer has stopped responding.

The failure detector suspects a peer only after requests time out, which takes about a second. Until then, some reads
would wait for the stopped peer. A peer is *silent* sooner: when a request to it is unanswered and it sends no bytes at
all. Reads then go to other replicas. Writes still go to the peer and no fallback replaces it, so it misses no write in
a short pause.

- The silence must last at least `SILENCE_MS_MIN`, and at least `SILENCE_LATENCY_FACTOR` times the peer's usual latency.
  The network round trip to a distant peer is subtracted first.
- If more than half of the near peers are silent, none is treated as silent: the fault is probably this node's.
- A peer that responds again is avoided for as long as its silence lasted, up to `AVOIDED_MS_MAX`. Otherwise a peer that
  runs only in brief bursts would be trusted again after each one.
"""

from collections.abc import Collection, Mapping
from typing import Final

from quorate.base.members import Votes

SILENCE_MS_MIN: Final = 20.0
SILENCE_LATENCY_FACTOR: Final = 4.0
AVOIDED_MS_MAX: Final = 1_000.0
"""The longest time for which reads still avoid a peer after it has begun to respond again."""


class SilenceDetector:
    def __init__(self) -> None:
        self.peers: dict[int, bool] = {}
        """The peers that reads should avoid. This dictionary is updated in place."""
        self._avoided_until_ms: dict[int, float] = {}

    def update(
        self,
        quiet_ms: Mapping[int, float],
        usual_ms: Mapping[int, float],
        others: int,
        now_ms: float,
        far: Collection[int] = (),
        hosts: Votes | None = None,
    ) -> list[int]:
        """Update `peers`, and return those that have fallen silent since the last call.

        `quiet_ms` says how long each peer has sent nothing while a request was outstanding, and `usual_ms` how long its
        answers usually take. `others` is the number of peers, not counting the distant ones in `far`. `hosts` weighs
        them by host, because most peers may be the workers of one.
        """
        until_ms = self._avoided_until_ms
        if not quiet_ms and not until_ms:
            return []
        silent = []
        for peer, lasted_ms in quiet_ms.items():
            if lasted_ms >= SILENCE_MS_MIN and lasted_ms >= SILENCE_LATENCY_FACTOR * usual_ms.get(peer, 0.0):
                silent.append(peer)
                until_ms[peer] = now_ms + min(lasted_ms, AVOIDED_MS_MAX)
        for peer in [peer for peer, end_ms in until_ms.items() if end_ms <= now_ms]:
            del until_ms[peer]
        before = self.peers.copy()
        self.peers.clear()
        near = [peer for peer in until_ms if peer not in far]
        if 2 * len(near) <= others or (hosts is not None and hosts.is_minority(near, far)):
            self.peers.update(dict.fromkeys(until_ms, True))
        return [peer for peer in silent if peer in self.peers and peer not in before]

    def forget(self, peer: int) -> None:
        """Discard the state of `peer`, because its connection has ended or been replaced."""
        self.peers.pop(peer, None)
        self._avoided_until_ms.pop(peer, None)
