"""Sends Redis commands to the real front end and data layer of a simulated node, without a socket."""

import asyncio
import json
from collections.abc import Callable, Sequence
from typing import Any, Final

import hiredis

from quorate._platform import TrafficAges
from quorate.api.resp.server import RespServer
from quorate.base.reply_codes import ReplyCode, code_of
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.model.facts import HASH, HYPERLOGLOG, LIST, SET, SORTED_SET
from quorate_testing.sim.model.search import NO_TOTALS

UNKNOWN: Final = Error("UNKNOWN")
NOT_DONE: Final = Error("UNAVAILABLE")
"""Stands for every error that means "not done, try again"."""
WRONG_BUCKET: Final = Error("needs conflicts=none")

_TYPES_BY_CONTENT_TYPE: Final = {
    "application/vnd.quorate.hash+json": HASH,
    "application/vnd.quorate.set+json": SET,
    "application/vnd.quorate.sorted-set+json": SORTED_SET,
    "application/vnd.quorate.hyperloglog+json": HYPERLOGLOG,
    "application/vnd.quorate.list+json": LIST,
}

Words = Sequence[str]


class Connection(asyncio.Transport):
    """One client's connection, with one pipeline at a time."""

    def __init__(self, cluster: Cluster, number: int, server: RespServer) -> None:
        super().__init__()
        self._cluster = cluster
        self._process = cluster.machines[number].process
        self._reader = hiredis.Reader(notEnoughData=Ellipsis, encoding="utf-8")
        self._replies: list[Any] = []
        self._expected_reply_count = 0
        self._on_replies: Callable[[list[Any]], None] | None = None
        self.open = True
        self.has_timed_out = False
        self._replied_us = 0
        self._sent_us = 0
        self._closed_us = 0
        self._protocol = server.connect()
        self._protocol.connection_made(self)

    def send(self, pipeline: Sequence[Words], answer: Callable[[list[Any]], None], timeout_ms: float = 0) -> None:
        """Send a pipeline. `answer` gets one reply for each command, or `UNKNOWN` if the connection ends first.
        With `timeout_ms`, the client closes the connection after that long."""
        assert self._process is not None and self._on_replies is None
        self._on_replies, self._expected_reply_count, self._replies = answer, len(pipeline), []
        data = b"".join(hiredis.pack_command(tuple(words)) for words in pipeline)  # type: ignore[arg-type]
        self._sent_us = self._cluster.loop.now_us
        self._process.call_soon(lambda: self._protocol.data_received(data))
        if not self.open:
            self.stop_waiting()
        elif timeout_ms:
            self._cluster.loop.after_ms(timeout_ms, lambda: self._time_out(answer))

    def _time_out(self, answer: Callable[[list[Any]], None]) -> None:
        """Close the client's side. As in TCP, the node cannot tell whether the client still reads."""
        if self._on_replies is answer and self._process is not None:
            self.stop_waiting()
            self.has_timed_out = True
            self._closed_us = self._cluster.loop.now_us
            self._process.call_soon(self._end_input)

    def _end_input(self) -> None:
        self._protocol.eof_received()

    def pushed_messages(self) -> list[Any]:
        """Return what has arrived since the replies to the last pipeline."""
        return self._replies[self._expected_reply_count :]

    def hang_up(self) -> None:
        if self.open and self._process is not None:
            self.open = False
            self._process.call_soon(lambda: self._protocol.connection_lost(None))

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._replied_us = self._cluster.loop.now_us
        self._reader.feed(bytes(data))
        while (reply := self._reader.gets()) is not Ellipsis:
            self._replies.append(reply)
        if len(self._replies) >= self._expected_reply_count:
            self._deliver_replies()

    def close(self) -> None:
        """Close the node's side. Like a real transport, this then reports the connection as lost."""
        if (self.open or self.has_timed_out) and self._process is not None:
            self._process.call_soon(lambda: self._protocol.connection_lost(None))
        self.stop_waiting()

    def is_closing(self) -> bool:
        return not self.open

    def stop_waiting(self) -> None:
        """Give the client `UNKNOWN` for each missing reply."""
        self.open = False
        self._replies += [UNKNOWN] * (self._expected_reply_count - len(self._replies))
        self._deliver_replies()

    def _deliver_replies(self) -> None:
        answer, replies, self._on_replies = self._on_replies, self._replies, None
        if answer is not None:
            self._cluster.loop.after_ms(0.01, lambda: answer(replies))

    def abort(self) -> None:
        self.close()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "traffic_ages" and self.has_timed_out:
            times_us = (self._replied_us, self._sent_us, self._closed_us)
            reply_ms, data_ms, close_ms = [(self._cluster.loop.now_us - one) / 1000 for one in times_us]
            return TrafficAges(reply_ms, data_ms, close_ms, 0.0)
        return {"peername": ("127.0.0.1", 50_000), "peer_closed": self.has_timed_out}.get(name, default)

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass


class RedisPorts:
    """Keeps one Redis front end for each process of each node."""

    def __init__(self, cluster: Cluster, as_redis: bool = False) -> None:
        self._cluster = cluster
        self._as_redis = as_redis
        self._servers: dict[int, tuple[RespServer, list[Connection]]] = {}
        cluster.on_death = self._on_process_death

    def connect(self, number: int) -> Connection:
        """Connect to a node, which must be ready."""
        machine = self._cluster.machines[number]
        assert machine.node is not None and machine.process is not None
        if number not in self._servers:
            server = RespServer(machine.node, machine.node.ports.clock, machine.process)
            server.configured_as_redis = self._as_redis
            server.database.random = self._cluster.streams.stream("commands", number, machine.incarnations).random
            self._servers[number] = server, []
            machine.front_ends.append(server)
        server, connections = self._servers[number]
        connections[:] = [*(one for one in connections if one.open), Connection(self._cluster, number, server)]
        return connections[-1]

    def _on_process_death(self, number: int) -> None:
        for connection in self._servers.pop(number)[1] if number in self._servers else ():
            connection.stop_waiting()


def final_reply(replies: list[Any]) -> Any:
    """Return the reply that shows a pipeline's outcome. For a discarded MULTI, that is the error of the refused
    command.
    """
    errors = [reply for reply in replies if isinstance(reply, hiredis.ReplyError)]
    return errors[0] if errors and str(errors[-1]).startswith("EXECABORT") else replies[-1]


def to_model_reply(command: Words, reply: Any) -> object:
    """Convert a reply to the form that the model uses."""
    if isinstance(reply, Error):
        return reply
    if isinstance(reply, hiredis.ReplyError):
        code = str(reply).split()[0]
        if code in ("UNAVAILABLE", "OVERLOADED", "LATE"):
            return NOT_DONE
        if code_of(reply) is ReplyCode.CONTEXT_OUTDATED and code == "ERR":
            return NO_TOTALS
        return WRONG_BUCKET if "conflicts=none" in str(reply) and code == "ERR" else Error(code)
    if command[0] == "KV.RANGE":
        return [_to_model_row(row) for _, (_, rows) in reply[1] for row in rows]
    if command[0].startswith("KV."):
        return [_to_model_row(row) for row in reply[1]] if isinstance(reply, list) else "OK"
    return reply


def _to_model_row(row: list[Any]) -> tuple[object, str, int]:
    value, content_type, _, expires = row[:4]
    type = _TYPES_BY_CONTENT_TYPE.get(content_type)
    if type is None:
        return value, content_type, expires
    value = json.loads(value)
    if type == HYPERLOGLOG:
        value = value["count"]
    elif type == SET:
        value = sorted(value)
    elif type != LIST:
        value = {name: str(int(item) if type == SORTED_SET else item) for name, item in value.items()}
    return value, type, expires
