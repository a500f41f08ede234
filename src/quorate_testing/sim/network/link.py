"""A network link in one direction between two members, with its delays and faults."""

from typing import TYPE_CHECKING

from quorate_testing.sim.base.random_streams import SeededRng

if TYPE_CHECKING:
    from quorate_testing.sim.network.transport import Connection

HELD_FRAMES_MAX = 10_000
"""The most frames that a blocked link buffers, as a socket would. Further frames are lost."""
PACKET_OVERHEAD_BYTES = 90
"""The headers of a frame, TLS, TCP and IP."""


class Bottleneck:
    """A limited bandwidth that several links share. Frames wait in one queue, which drops none."""

    def __init__(self, bytes_per_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self.carried_bytes = 0
        self._free_us = 0

    def passed_us(self, now_us: int, size_bytes: int) -> int:
        """Queue a frame, and return when its last byte has passed."""
        self.carried_bytes += size_bytes
        self._free_us = max(self._free_us, now_us) + int(size_bytes * 1e6 / self.bytes_per_s)
        return self._free_us


class Link:
    """The current condition of one link, which faults change, and its source of randomness."""

    __slots__ = (
        "_held_frames",
        "_last_arrival_us",
        "_rng",
        "blocked",
        "bottleneck",
        "delay_mean_ms",
        "delay_min_ms",
        "distance_ms",
        "duplication",
        "generation",
        "loss",
        "reordering",
    )

    def __init__(self, rng: SeededRng, distance_ms: float = 0.0, bottleneck: Bottleneck | None = None) -> None:
        """`distance_ms` is added to the delay of every frame, whatever the link's condition."""
        self._rng = rng
        self.distance_ms = distance_ms
        self.bottleneck = bottleneck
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

    def arrival_us(self, now_us: int, size_bytes: int = 0) -> int:
        """Return when a frame that is sent now arrives. That is after the previous frame, unless it is reordered."""
        if self.bottleneck is not None:
            now_us = self.bottleneck.passed_us(now_us, size_bytes + PACKET_OVERHEAD_BYTES)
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
