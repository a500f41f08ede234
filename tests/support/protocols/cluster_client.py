"""A Redis client of a node in a `SmallCluster`. Each call advances virtual time until its reply arrives."""

from collections.abc import Sequence
from typing import Any

from quorate.api.resp.server import RespServer
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Command, Session, parse_replies

REPLY_MS_MAX = 20_000


def server_of(cluster: SmallCluster, node: int) -> RespServer:
    ports = cluster.ports[node]
    return RespServer(cluster.nodes[node], cluster.nodes[node].ports.clock, ports)


def session_of(cluster: SmallCluster, node: int) -> ClusterClient:
    """Connect to a new server of `node`. Clients that must share a server, such as subscribers, use `server_of`."""
    return ClusterClient(cluster, server_of(cluster, node))


class ClusterClient(Session):
    """One connection to a node.

    `call`, `pipeline` and `multi` wait for their replies. To act while a command runs, split the call:

        client.send("BLPOP jobs 0")
        cluster.kill(2)
        client.reply()
    """

    def __init__(self, cluster: SmallCluster, server: RespServer, reply_ms_max: int = REPLY_MS_MAX) -> None:
        super().__init__(server=server)
        self.cluster = cluster
        self._reply_ms_max = reply_ms_max
        self._last_sent: Sequence[Command] = ()
        self._earlier_writes = 0
        """The number of entries in `transport.written` that precede the last `send`."""

    def call(self, *arguments: Any) -> Any:
        return self.pipeline(arguments)[0]

    def pipeline(self, *commands: Command) -> list[Any]:
        self.send(*commands)
        return self.wait_for_replies()

    def multi(self, commands: Sequence[Command]) -> Any:
        self.send_multi(commands)
        return self.reply()

    def send(self, *commands: Command) -> None:
        self._last_sent = commands
        self._earlier_writes = len(self.transport.written)
        super().send(*commands)

    def send_multi(self, commands: Sequence[Command]) -> None:
        self.send("MULTI", *commands, "EXEC")

    def socket_writes(self) -> int:
        """Count the server's writes since the last `send`."""
        return len(self.transport.written) - self._earlier_writes

    def has_reply(self) -> bool:
        return not self.connection.pipeline.pending and self.socket_writes() > 0

    def reply(self) -> Any:
        """Wait for the reply to the last command."""
        return self.wait_for_replies()[-1]

    def wait_for_replies(self) -> list[Any]:
        """Wait for the replies to all commands of the last `send`."""
        for _ in range(self._reply_ms_max):
            if self.has_reply() and len(replies := self._received()) >= len(self._last_sent):
                assert len(replies) == len(self._last_sent), f"too many replies: {replies}"
                return replies
            self.cluster.world.run(1)
        raise AssertionError(f"no reply to {self._last_sent!s:.200}")

    def pushed(self) -> list[Any]:
        """Return what a subscriber has received since the reply to its last command."""
        self.cluster.world.run(100)
        return self._received()[len(self._last_sent) :]

    def replies(self) -> list[Any]:
        """Take all replies that have arrived, and do not wait."""
        self._earlier_writes = 0
        return super().replies()

    def _received(self) -> list[Any]:
        return parse_replies(b"".join(self.transport.written[self._earlier_writes :]))


def call(cluster: SmallCluster, *arguments: Any, node: int = 1) -> Any:
    """Send one Redis command to `node` on a new connection, and return its reply."""
    return session_of(cluster, node).call(*arguments)
