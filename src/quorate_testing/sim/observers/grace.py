"""Models which tombstones the changing `grace` of each bucket has ever allowed nodes to remove."""

from collections.abc import Callable

from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate_testing.sim.observers.rings import Rings


class GraceHistory:
    """The `grace` of all buckets in every ring so far."""

    def __init__(self, rings: Rings, wall_ms: Callable[[], int], default_ms: int) -> None:
        self._rings = rings
        self._wall_ms = wall_ms
        self._default_ms = default_ms
        self._present = self._newest_periods()
        self._past: list[tuple[dict[bytes, int], int]] = []
        """Earlier periods by bucket, each with the Unix milliseconds at which it was replaced."""
        rings.on_newest.append(lambda plan, ring: self._on_ring())

    def _newest_periods(self) -> dict[bytes, int]:
        found = self._rings.newest.metadata.buckets.all_properties()
        return {name: 1000 * (one.grace or 0) or self._default_ms for name, one in found.items()}

    def _on_ring(self) -> None:
        if (periods := self._newest_periods()) != self._present:
            self._past.append((self._present, self._wall_ms()))
            self._present = periods

    def horizon_ms(self, key: bytes) -> int:
        """Siblings of this storage key that died after the result must still be stored."""
        name = bucket_name(bucket_of_storage_key(key))
        history = [*self._past, (self._present, self._wall_ms())]
        return max(until_ms - periods.get(name, periods[DEFAULTS]) for periods, until_ms in history)
