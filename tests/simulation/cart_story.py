"""A cart, a node that is away for days, and articles that stay removed.

Run it:  python -m tests.simulation.cart_story

The cart is a Redis hash with one field for each article. The story has no code that merges carts, because Quorate
merges the fields.

Three nodes run the production code in one process, on simulated disks, network and clocks, so that the days pass in a
few seconds. The story prints what readers see, and what each disk has. It exits with 1 if a removed article ever comes
back.
"""

import copy
import logging
import sys
from typing import Any

import hiredis
import msgspec

from quorate.api.resp.server import RespServer
from quorate.base.ports import Space
from quorate_testing.fuzz.sockets import Socket
from quorate_testing.sim.run import SimOptions, Simulation

HOUR_MS = 3_600_000
STEPS_MAX = 8
"""The nodes work for longer than `HINT_MS` in this many steps."""
ABSENT_NODE = 3
HINT_MS = 600_000
"""How long a hint waits for its replica before it goes to the other replicas. The default is several hours."""


class CartStory:
    """A cluster without its own load or faults, with one method for each step of the story."""

    def __init__(self) -> None:
        self.simulation = Simulation(2007, SimOptions(nodes=3, durability="fsync"))
        self.cluster = self.simulation.cluster
        self.cluster.options = msgspec.structs.replace(self.cluster.options, hint_home_awaited_ms=HINT_MS)
        self.as_expected = True
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        """Wait until all nodes are up, connected, and ready to serve reads."""
        settled = lambda: self.cluster.whole() and not self.cluster.bootstrap()  # noqa: E731
        if not self.simulation.wait_until(settled, 120_000):
            sys.exit("the cluster did not come up")

    def seconds(self, seconds: float) -> None:
        """Advance virtual time by `seconds`."""
        self.simulation.advance(seconds * 1000)

    def hours(self, hours: int) -> None:
        """Skip time in steps, and let the nodes work for two minutes after each."""
        steps = min(hours, STEPS_MAX)
        for _ in range(steps):
            self.cluster.pass_days(hours * HOUR_MS // steps)
            self.seconds(120)

    def redis(self, *commands: tuple[int, str]) -> list[Any]:
        """Send commands to nodes at the same moment, as Redis clients do; returns the replies."""
        sockets = [self.send(node, line) for node, line in commands]
        self.seconds(1)
        replies = []
        for socket in sockets:
            reader = hiredis.Reader(encoding="utf-8")
            reader.feed(socket.take())
            replies.append(reader.gets())
        assert not any(reply is False or isinstance(reply, hiredis.ReplyError) for reply in replies), replies
        return replies

    def send(self, node: int, line: str) -> Socket:
        machine = self.cluster.machines[node]
        assert machine.node is not None and machine.process is not None
        socket = Socket()
        socket.connect(RespServer(machine.node, machine.clock, machine.process).connect())
        socket.feed(line.encode() + b"\r\n")
        return socket

    def print_step(self, what: str, expected: str) -> None:
        """Print one line with the step, what readers see, and the contents of each disk."""
        up = [number for number, machine in self.cluster.machines.items() if machine.ready]
        [fields] = self.redis((up[-1], "HGETALL carts:alice"))
        seen = ", ".join([f"{count} {article}" for article, count in zip(fields[::2], fields[1::2], strict=True)])
        self.as_expected = self.as_expected and seen == expected
        stored_key = self.cluster.locate(b"carts", b"alice")
        disks = [f"n{n}" for n in self.cluster.machines if self.cluster.stored(n, stored_key)]
        hints = sum(len(machine.disk.values[Space.HINTS]) for machine in self.cluster.machines.values())
        print(f"{what:<65} cart: {seen or 'empty':<16} on disk: {' '.join(disks) or '-':<9} hints: {hints}")


def main() -> int:
    logging.basicConfig(level=logging.WARNING, format="    %(message)s", stream=sys.stdout, force=True)
    story = CartStory()
    cluster = story.cluster
    story.redis((1, "HSET carts:alice eggs 6 milk 1"))
    story.print_step("Alice puts eggs and milk into her cart.", "6 eggs, 1 milk")
    story.hours(1)
    snapshot = copy.deepcopy(cluster.machines[ABSENT_NODE].disk.values)
    cluster.kill(ABSENT_NODE)
    story.print_step("n3 goes down. A copy of its disk is kept.", "6 eggs, 1 milk")
    story.redis((1, "HINCRBY carts:alice eggs 2"), (2, "HINCRBY carts:alice eggs 4"))
    story.print_step("Her phone adds 2 eggs, and her laptop 4, at the same moment.", "12 eggs, 1 milk")
    story.redis((2, "HDEL carts:alice milk"))
    story.print_step("She removes the milk. Hints for n3 are stored.", "12 eggs")
    story.hours(13)
    story.print_step("After 13 hours, the other replicas have taken the hints.", "12 eggs")
    cluster.start(ABSENT_NODE)
    story.wait_until_healthy()
    story.seconds(30)
    story.print_step("n3 returns with milk on its disk. The milk stays removed.", "12 eggs")
    cluster.kill(ABSENT_NODE)
    story.seconds(1)
    story.redis((1, "DEL carts:alice"))
    story.print_step("n3 goes down again. Alice pays, and her cart is deleted.", "")
    story.hours(48)
    story.print_step("After two days, the tombstone stays, because n3 is down.", "")
    cluster.start(ABSENT_NODE)
    story.wait_until_healthy()
    story.seconds(30)
    story.print_step("n3 returns with 12 eggs on its disk. The cart stays empty.", "")
    story.hours(1)
    story.print_step("All nodes have confirmed the delete, so the tombstone is gone.", "")
    cluster.kill(ABSENT_NODE)
    disk = cluster.machines[ABSENT_NODE].disk
    disk.values = snapshot
    disk.keys = {space: sorted(values) for space, values in disk.values.items()}
    cluster.start(ABSENT_NODE)
    story.wait_until_healthy()
    story.seconds(30)
    story.print_step("n3 is restored from the old copy. The cart stays empty.", "")
    story.hours(24)
    story.print_step("One day later.", "")
    print("Nothing was lost, and nothing came back." if story.as_expected else "The cart was wrong.")
    return int(not story.as_expected)


if __name__ == "__main__":
    sys.exit(main())
