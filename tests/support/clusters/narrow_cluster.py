"""A small cluster whose two sides share a link of limited bandwidth."""

from collections import Counter
from random import Random
from typing import Any

from quorate.net.codec import encode_messages
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.requests import PutRequest
from quorate_testing.sim.network.link import Bottleneck
from tests.support.clusters.redis_cluster import RedisCluster

EU, US = (1, 3, 5), (2, 4, 6)


class NarrowCluster(RedisCluster):
    """The nodes in `far` are behind the link. By default they are a second region, with a round trip of 80 ms."""

    def __init__(
        self, bytes_per_s: float, *properties: str, far: tuple[int, ...] = US, way_ms: float = 40, **more: Any
    ) -> None:
        self.far = far
        self.way_ms = way_ms
        self.outward = Bottleneck(bytes_per_s)
        self.inward = Bottleneck(bytes_per_s)
        self.bytes_by_kind: Counter[str] = Counter()
        self.waits_ms: list[float] = []
        """How long each frame has waited for the link."""
        self.suspicions: set[tuple[int, int]] = set()
        self.jitter_ms = 0.0
        """The mean of a random delay of each frame, as on busy hosts."""
        self._open_frames: dict[tuple[int, int], list[PeerMessage]] = {}
        self._arrival_us: dict[tuple[int, int], int] = {}
        self._arriving_bytes: dict[tuple[int, int], int] = {}
        self._random = Random(1)
        super().__init__(*properties, **{"size": 6, "regions": ("eu", "us"), "places": {0: "far"}, **more})
        self.world.run(2_000)
        self.bytes_by_kind.clear()

    def send_on_link(self, sender: int, target: int, message: PeerMessage) -> None:
        if (sender in self.far) == (target in self.far):
            super().send_on_link(sender, target, message)
            self.sent.clear()
            return
        self.bytes_by_kind[type(message).__name__] += len(encode_messages([message]))
        if (sender, target) not in self._open_frames:
            self.world.at(0, lambda: self.end_frame(sender, target))
        self._open_frames.setdefault((sender, target), []).append(message)

    def arriving_bytes(self, sender: int, target: int) -> int:
        return self._arriving_bytes.get((sender, target), 0)

    def end_frame(self, sender: int, target: int) -> None:
        """Send the queued messages. As with the real transport, they all arrive with the last byte."""
        if (sender, target) not in self._open_frames:
            return
        frame = encode_messages(self._open_frames.pop((sender, target)))
        now_us = self.world.loop.now_us
        wait_ms = ((self.outward if target in self.far else self.inward).passed_us(now_us, len(frame)) - now_us) / 1000
        self.waits_ms.append(wait_ms)
        delay_ms = wait_ms + self.way_ms + self.jitter_ms * self._random.expovariate(1)
        arrival_us = max(now_us + round(delay_ms * 1000), self._arrival_us.get((sender, target), 0))
        self._arrival_us[sender, target] = arrival_us
        self.suspicions.update((sender, other) for other in self.nodes[sender].peers.detector.suspects)
        self.frames[sender, target, "sent"] += 1

        def begin_arriving() -> None:
            self._arriving_bytes[sender, target] = len(frame)

        def deliver() -> None:
            self._arriving_bytes.pop((sender, target), 0)
            if self.linked(sender, target):
                self.heard_ms[target, sender] = self.world.now_ms
                self.frames[target, sender, "received"] += 1
                for message in CODEC.decode(frame):
                    self.nodes[target].on_message(sender, message, (arrival_us - now_us) / 1000 - self.way_ms)

        self.world.loop.at(arrival_us - int(1e6 * len(frame) / self.inward.bytes_per_s), begin_arriving)
        self.world.loop.at(arrival_us, deliver)

    def call(self, *arguments: Any) -> Any:
        """Run Redis commands at a node, or a function that takes a callback."""
        return self._call(*arguments) if len(arguments) == 1 else super().call(*arguments)

    def burst(self, count: int, size_bytes: int, writers: tuple[int, ...] = EU) -> None:
        """Write `count` new keys within moments."""
        for number in range(count):
            request = PutRequest(b"b", self._random.randbytes(8), self._random.randbytes(size_bytes))
            self.nodes[writers[number % len(writers)]].put(request, lambda result: None)
            if number % 10 == 0:
                self.world.run(3)
        self.world.run(10)

    def stores_agree(self) -> bool:
        roots = {
            tuple(trees.root(partition, n) for n in trees.schemes() for partition in range(self.ring.partitions))
            for trees in (node.storage.trees for node in self.nodes.values())
        }
        return len(roots) == 1

    def seconds_to_agree(self) -> float:
        began_ms = self.world.now_ms
        self.run_until(self.stores_agree, "the backlog drains", 300_000, 100)
        return (self.world.now_ms - began_ms) / 1000
