"""Small clusters that take lines of Redis commands, and ways to race and disturb those commands."""

from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.interface.membership import Leave, Region
from quorate.interface.store import Admin
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of, session_of
from tests.support.protocols.resp_session import Session

EU, US, AP = (1, 4, 7), (2, 5, 8), (3, 6, 9)


class RedisCluster(MembershipCluster):
    """A cluster in which node `first` coordinates the changes of `b:k`, and `second` is another of its replicas."""

    def __init__(self, *properties: str, size: int = 4, anti_entropy: bool = True, **more: Any):
        super().__init__(size, anti_entropy=anti_entropy, **more)
        self.world.run(3_000)
        replicas, fallbacks = self.preference_list(b"k")
        self.first, self.second = [*replicas, 0][:2]
        self.fallback = fallbacks[0] if fallbacks else 0
        if properties:
            self.call(self.first, "KV.BUCKET b " + " ".join(properties))
            self.world.run(1_000)

    def follow_tag(self) -> None:
        """Set `first`, `second` and `fallback` from the preference list of the keys with the tag `{k}`."""
        (self.first, self.second, _), (self.fallback,) = self.preference_list(b"{k}")

    def call(self, node: int, lines: str) -> Any:
        """Run the commands in `lines` on one connection, and return the last reply. `wait N` lets N ms pass."""
        session = ClusterClient(self, server_of(self, node), reply_ms_max=6_000)
        for line in lines.split("; "):
            if line.startswith("wait"):
                self.world.run(int(line.split()[1]))
                continue
            session.send(line)
            self.world.run(1)
            reply = session.reply()
        return reply

    def part(self, *side: int) -> None:
        """Let messages in flight arrive, and cut these nodes off from all others."""
        self.world.run(50)
        self.isolate(*side)
        self.world.run(10)

    def on_both_sides(self, one: str, other: str) -> None:
        """Partition the cluster, run the commands `one` at `second` and `other` at `first`, and heal it."""
        self.part(self.first, self.fallback)
        self.call(self.second, one)
        self.call(self.first, other)
        self.heal()
        self.world.run(5_000)

    def context(self) -> str:
        return self.call(self.second, "KV.GET b:k")[0].decode()


def tagged_cluster(*properties: str) -> RedisCluster:
    """Four nodes, of which `first` and `second` are replicas of all keys with the tag `{k}`."""
    cluster = RedisCluster(*properties)
    cluster.follow_tag()
    return cluster


def on_numbered_key(number: int, lines: str) -> str:
    """Replace each `@` with the key `b:{k}<number>`."""
    return lines.replace("@", f"b:{{k}}{number}")


def race(cluster: RedisCluster, *sent: tuple[int, int, str]) -> list[Any]:
    """Send each (delay in ms, node, command) on a connection of its own. Returns the replies."""
    sessions = []
    for delay_ms, node, line in sent:
        session = session_of(cluster, node)
        cluster.world.at(delay_ms, lambda one=session, words=line: one.send(words))
        sessions.append(session)
    cluster.world.run(100)
    return [session.replies()[0] for session in sessions]


def write_on_both_sides(cluster: RedisCluster, cases: list[tuple[str, str, str]], wait_ms: int = 0) -> None:
    """For each key, run commands before a partition, then on one side, and `wait_ms` later on the other side."""
    for step, node in enumerate((cluster.first, cluster.first, cluster.second)):
        for number, case in enumerate(cases):
            assert not isinstance(cluster.call(node, on_numbered_key(number, case[step])), Exception), case
        if step == 0:
            cluster.part(cluster.first, cluster.fallback)
        elif step == 1:
            cluster.world.run(wait_ms)
    cluster.heal()
    cluster.world.run(5_000)


def send(cluster: MembershipCluster, node: int, line: str) -> Session:
    session = session_of(cluster, node)
    session.send(line)
    return session


def cut_between_coordinators(cluster: RedisCluster) -> None:
    """Cut the link between `first` and `second`, so that both coordinate. Both still reach the third replica."""
    cluster.cut(cluster.first, cluster.second)
    cluster.world.run(10)


def hold_back(cluster: RedisCluster, sender: int, kinds: type | tuple[type, ...]) -> Callable[[], None]:
    """Delay these messages of `sender` until the returned function is called."""
    transmit, held = cluster.transmit, []

    def hold(one: int, target: int, message: Any) -> None:
        if one == sender and isinstance(message, kinds):
            held.append((one, target, message))
        else:
            transmit(one, target, message)

    def let_go() -> None:
        assert held
        cluster.transmit = transmit
        for one in held:
            transmit(*one)

    cluster.transmit = hold
    return let_go


def on_key(lines: str) -> str:
    """Replace each `@` with the key `b:{k}`."""
    return lines.replace("@", "b:{k}")


def is_refused(reply: Any) -> bool:
    return str(reply).startswith("UNAVAILABLE") and "majority" in str(reply)


class Regions(RedisCluster):
    """Three regions of three nodes. A round trip from the first, `eu`, takes 80 ms to `us` and 300 ms to `ap`."""

    def __init__(self, *properties: str, nodes_per_region: int = 3) -> None:
        regions, size = ("eu", "us", "ap"), 3 * nodes_per_region
        places = {number: regions[(number - 1) % 3] for number in range(1, size + 1)}
        super().__init__(size=size, anti_entropy=False, regions=regions, places=places)
        if properties:
            self.call(1, "KV.BUCKET b " + " ".join(properties) + "; wait 3000; PING")

    def race(self, *sent: tuple[int, int, str]) -> list[Any]:
        """Send each (delay in ms, node, command). Returns the replies."""
        sessions = {}
        for place, (delay_ms, node, line) in enumerate(sent):
            self.world.at(delay_ms, lambda at=place, to=node, one=line: sessions.update({at: send(self, to, one)}))
        self.world.run(max(delay_ms for delay_ms, _, _ in sent) + 5_000)
        return [sessions[place].replies()[0] for place in range(len(sent))]

    def remove_first(self, stopped: bool = False) -> list[str]:
        """Begin removing the first region, `eu`, unless the plan is blocked. Returns the reasons that block it."""
        change, node = Leave(Region("eu"), stopped=stopped), self.nodes[US[0]]
        plan = self._call(partial(node.admin.plans.plan, change)).document
        if not plan["blocked"]:
            assert isinstance(self._call(partial(node.admin.plans.commit, change, plan["id"])), Admin)
        return plan["blocked"]


def flatten(reply: Any) -> list[Any]:
    return (
        [part for one in reply for part in flatten(one)] if isinstance(reply, list) else [reply] * (reply is not None)
    )


def reply_of(cluster: RedisCluster, client: Session) -> Any:
    for _ in range(1_000):
        if replies := client.replies():
            return replies[0]
        cluster.world.run(20)
    raise AssertionError("no reply")


def drop(cluster: RedisCluster, is_dropped: Callable[[int, int, Any], object]) -> Callable[[], None]:
    """Drop the messages that `is_dropped` selects, until the returned function is called."""
    transmit = cluster.transmit
    cluster.transmit = lambda *sent: None if is_dropped(*sent) else transmit(*sent)
    return partial(setattr, cluster, "transmit", transmit)
