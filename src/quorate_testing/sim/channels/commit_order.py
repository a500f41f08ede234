"""Clients of all nodes publish from transactions on one counter, whose values show the order of the commits.

Each transaction sends a unique token, as a message and as the name of a key that it sets. A subscriber must get no
token twice, and none whose transaction was not done. It must get them in the order of the counter, and all of
them while its own host is healthy.
"""

from collections.abc import Container
from functools import partial
from itertools import pairwise
from typing import Any, Final

from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import NOT_DONE, Connection, RedisPorts, final_reply, to_model_reply

BUCKET: Final = "rooms"
_COUNTER: Final = f"{BUCKET}:{{a}}count"
_CHANNELS: Final = ("room", "__keyevent@0__:set")
_SCRIPT: Final = (
    "redis.call('SET', KEYS[2], 1) redis.call('PUBLISH', 'room', KEYS[2]) return redis.call('INCR', KEYS[1])"
)
_RUNNING_MAX: Final = 4


class CommitOrder:
    def __init__(self, cluster: Cluster, ports: RedisPorts) -> None:
        self._cluster = cluster
        self._ports = ports
        self._rng = cluster.streams.stream("commit order")
        self._subscribers: dict[int, Connection] = {}
        self._tokens = 0
        self._running = 0
        self._refused: set[str] = set()
        self._done: list[str] = []
        self.positions: dict[str, int] = {}
        """The counter's value for each token that was committed."""

    def subscribe(self, number: int) -> None:
        connection = self._ports.connect(number)
        commands = [["CONFIG", "SET", "notify-keyspace-events", "E$"], *[["SUBSCRIBE", one] for one in _CHANNELS]]

        def on_replies(replies: list[Any]) -> None:
            self._running -= _RUNNING_MAX
            if replies[0] == "OK":
                self._subscribers[number] = connection
            else:
                connection.hang_up()
                self.subscribe(number)

        self._running += _RUNNING_MAX  # No transaction starts until the subscription is confirmed.
        connection.send(commands, on_replies)

    def write(self, nodes: list[int]) -> None:
        """Sometimes start a few transactions together."""
        for _ in range(_RUNNING_MAX - self._running) if self._subscribers and self._rng.chance(0.2) else ():
            self._tokens += 1
            self._running += 1
            token = f"{BUCKET}:{{a}}{self._tokens}"
            script = [["EVAL", _SCRIPT, "2", _COUNTER, token]]
            multi = [["MULTI"], ["INCR", _COUNTER], ["SET", token, "1"], ["PUBLISH", "room", token], ["EXEC"]]
            connection = self._ports.connect(self._rng.choice(nodes))
            connection.send(self._rng.choice((script, multi)), partial(self._on_replies, connection, token))

    def _on_replies(self, connection: Connection, token: str, replies: list[Any]) -> None:
        connection.hang_up()
        self._running -= 1
        reply = final_reply(replies)
        position = reply[0] if isinstance(reply, list) else reply
        if isinstance(position, int):
            self._done.append(token)
            self.positions[token] = position
        elif to_model_reply(["INCR"], position) == NOT_DONE:
            self._refused.add(token)

    def leader(self) -> int:
        """Return a node that leads a group, or 0. The workload uses only one group."""
        for number, machine in self._cluster.machines.items():
            if machine.node and any(group.leader for group in machine.node.consensus.groups.groups.values()):
                return number
        return 0

    def is_committing(self) -> bool:
        """True if a leader has logged a write, and has yet to learn that it is committed."""
        node = self._cluster.machines[self.leader() or 1].node
        groups = () if node is None else node.consensus.groups.groups.values()
        return any(one.leader and one.leader.last_committed() < one.tail.last.step for one in groups)

    def problems(self, faulty: Container[int]) -> list[str]:
        """Check all subscribers. Those at the nodes `faulty` may miss messages."""
        found = [] if self._done else ["no transaction has published"]
        for number, connection in self._subscribers.items():
            for channel in _CHANNELS:
                tokens = [one[2] for one in connection.pushed_messages() if one[1] == channel]
                if problem := self._problem(tokens, number in faulty):
                    found.append(f"the subscriber of {channel} at n{number} {problem}")
        return found

    def _problem(self, tokens: list[str], may_miss: bool) -> str:
        received = set(tokens)
        positions = [self.positions[token] for token in tokens if token in self.positions]
        if len(received) < len(tokens):
            return "got a token twice"
        if received & self._refused:
            return f"got {min(received & self._refused)}, whose transaction was not done"
        if swapped := [pair for pair in pairwise(positions) if pair[0] > pair[1]]:
            return f"got the commits {swapped[0]} in that order"
        missed = [token for token in self._done if token not in received]
        return f"missed {missed[:5]}" if missed and not may_miss else ""
