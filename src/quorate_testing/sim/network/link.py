"""A network link in one direction between two members, with its delays and faults."""

from __future__ import annotations

from typing import TYPE_CHECKING

from quorate_testing.sim.base.random_streams import SeededRng

if TYPE_CHECKING:
    from quorate_testing.sim.network.transport import Connection

HELD_FRAMES_MAX = 10_000
"""The most frames that a blocked link buffers, as a socket would. Further frames are lost."""


class Link:
    """The current condition of one link, which faults change, and its source of randomness."""

    __slots__ = (
        "_held_frames",
        "_last_arrival_us",
        "_rng",
        "blocked",
        "delay_mean_ms",
        "delay_min_ms",
        "distance_ms",
        "duplication",
        "generation",
        "loss",
        "reordering",
    )

    def __init__(self, rng: SeededRng, distance_ms: float = 0.0) -> None:
        """`distance_ms` is added to the delay of every frame, whatever the link's condition."""
        self._rng = rng
        self.distance_ms = distance_ms
        self._held_frames: list[tuple[Connection, bytes, float]] = []
        self._last_arrival_us = 0
        self.blocked = False
        self.generation = 0
        """Counts the times that the link was blocked, so that a timer from an earlier block can be ignored."""
        self.recover()

    def recover(self) -> None:
        """Reset the link to that of a healthy local network: no faults, and a mean delay of half a millisecond."""
        self.set_delay(0.1, 0.4)
        self.loss = 0.0
        self.duplication = 0.0
        self.reordering = 0.0

    def set_delay(self, min_ms: float, mean_ms: float) -> None:
        """Delay each frame by `min_ms`, plus an exponentially distributed time with the mean `mean_ms`."""
        self.delay_min_ms = min_ms
        self.delay_mean_ms = mean_ms

    def loses_frame(self) -> bool:
        return self.loss > 0.0 and self._rng.chance(self.loss)

    def duplicates_frame(self) -> bool:
        return self.duplication > 0.0 and self._rng.chance(self.duplication)

    def arrival_us(self, now_us: int) -> int:
        """Return when a frame that is sent now arrives. That is after the previous frame, unless it is reordered."""
        least_ms = self.distance_ms + self.delay_min_ms
        arrival_us = now_us + int((least_ms + self._rng.exponential(self.delay_mean_ms)) * 1000)
        if self.reordering > 0.0 and self._rng.chance(self.reordering):
            return arrival_us
        self._last_arrival_us = max(self._last_arrival_us, arrival_us)
        return self._last_arrival_us

    def block(self) -> None:
        assert not self.blocked
        self.blocked = True
        self.generation += 1

    def hold(self, connection: Connection, frame: bytes, sent_ms: float) -> None:
        """Buffer a frame that was sent while the link is blocked."""
        assert self.blocked
        if len(self._held_frames) < HELD_FRAMES_MAX:
            self._held_frames.append((connection, frame, sent_ms))

    def unblock(self) -> list[tuple[Connection, bytes, float]]:
        """Open the link; returns the frames that were held, in order."""
        self.blocked = False
        held, self._held_frames = self._held_frames, []
        return held
