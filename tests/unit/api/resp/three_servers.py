"""A simulated cluster with one Redis server on each node, and clients that also receive pushed messages."""

from typing import Any

from quorate.dynamo.ring.buckets import BucketProperties
from tests.oracle.replies import ReplyParser, TypedReply
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import REPLY_MS_MAX, ClusterClient, server_of


class RedisServers(MembershipCluster):
    """A simulated cluster with one Redis server on each node."""

    def __init__(self, conflicts: Any = "none", size: int = 3, **more: Any) -> None:
        super().__init__(size, defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"), **more)
        self.servers = {node: server_of(self, node) for node in self.nodes}

    def client(self, node: int, *commands: str, resp3: bool = True) -> Client:
        client = Client(self, node)
        for line in ["HELLO 3"] * resp3 + list(commands):
            client.call(line)
        return client

    def restart(self, node: int) -> None:
        self.come_back(node)
        self.servers[node] = server_of(self, node)


class Client(ClusterClient):
    """Separates RESP3's pushed messages from replies, with the oracle's parser."""

    def __init__(self, cluster: RedisServers, node: int) -> None:
        super().__init__(cluster, cluster.servers[node])
        self._parser = ReplyParser()
        self.received: list[Any] = []
        """All replies and pushed messages that no call has returned, in order."""

    def wait(self, milliseconds: float) -> None:
        self.cluster.world.run(milliseconds)
        self.received += self._parser.feed(b"".join(self.transport.written))
        self.transport.written.clear()

    def call(self, line: str) -> Any:
        """Send a command and return its reply. For SUBSCRIBE, the reply is the first confirmation."""
        self.send(line)
        for _ in range(REPLY_MS_MAX):
            self.wait(1)
            for place, one in enumerate(self.received):
                if not _is_push(one) or one.content[0].endswith(b"subscribe"):
                    del self.received[place]
                    return one.content if isinstance(one, TypedReply) else one
        raise AssertionError("there is no reply")

    def pushes(self, milliseconds: float = 300) -> list[Any]:
        self.wait(milliseconds)
        found, self.received = self.received, []
        return [one.content if isinstance(one, TypedReply) else one for one in found]

    def invalidated(self, milliseconds: float = 300) -> list[Any]:
        """Return the names of the invalidated keys, and "all" for each flush."""
        lists = [one[-1] if isinstance(one[-1], list) else [b"all"] for one in self.pushes(milliseconds)]
        return [name.decode() for names in lists for name in names]

    def events(self, milliseconds: float = 300) -> list[str]:
        """Return the messages of `__keyevent` channels, as "event key"."""
        return [f"{one[-2].partition(b':')[2].decode()} {one[-1].decode()}" for one in self.pushes(milliseconds)]


def _is_push(reply: Any) -> bool:
    return isinstance(reply, TypedReply) and reply.type == ">"
