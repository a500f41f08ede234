"""A small cluster in two regions that are 80 ms apart. `eu` decides."""

from typing import Any

from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.table_cluster import TableCluster

EU, US = (1, 3, 5), (2, 4, 6)
ROUND_TRIP_MS = 80


class TwoRegions(TableCluster):
    """The odd members are in `eu`, and the even ones in `us`."""

    def __init__(self, size: int = 6, **more: Any) -> None:
        places = {number: "eu" if number % 2 else "us" for number in range(1, size + 1)}
        super().__init__(size, regions=("eu", "us"), places=places, **more)
        self.world.run(2_000)

    def configure(self, bucket: bytes, **changes: str) -> None:
        set_bucket(self, bucket, **changes)
        self.until_steady()

    def replicate(self) -> None:
        """Wait until the other region has the latest writes."""
        self.world.run(1_500)

    def cut_link(self, is_noticed: bool = True) -> None:
        """Part the regions. Unless the cut `is_noticed`, the connections stay open, as in its first seconds."""
        if is_noticed:
            self.isolate(*[number for number in self.nodes if number % 2])
        else:
            self.drops = lambda sender, target, message: sender % 2 != target % 2

    def reboot(self, number: int) -> None:
        self.kill(number)
        self.engines[number].lose_power()
        self.come_back(number)

    def now_ms(self) -> float:
        return self.ports[1].monotonic_ms()
