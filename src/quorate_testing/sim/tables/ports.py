"""Sends requests to the real front end and data layer of simulated nodes, without HTTP."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import msgspec

from quorate.api.dynamodb import service
from quorate.api.dynamodb.call import Call
from quorate.api.dynamodb.retries import RetryDeduplicator
from quorate.base import steps
from quorate.base.failure import Code, Failure
from quorate.data import feeds
from quorate.data.database import Database
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.idempotency import Attempt
from quorate.node.node import Node
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.tables.sdk import Document, FeedPage

TIMEOUTS_MS: Final = (300, 2_000, 15_000)
"""Possible client timeouts. The node continues a request after its client has given up."""
LOST_REPLY_SHARE: Final = 0.05
"""Share of replies that are dropped while `loses_replies` is set."""


class Server(NamedTuple):
    """The front end and data layer of one process of a node."""

    node: Node
    database: Database
    catalog: Catalog
    retries: RetryDeduplicator


class TablePorts:
    """Sends each request to a random node of a simulated cluster, with a timeout. Implements `sdk.Link`."""

    def __init__(self, cluster: Cluster, trace: Trace, rng: SeededRng, on_transaction: Callable[[int], None]) -> None:
        self._cluster = cluster
        self._trace = trace
        self._rng = rng
        self._on_transaction = on_transaction
        self._servers: dict[int, Server] = {}
        self._waiting: dict[int, tuple[int, Callable[[None], None]]] = {}
        """For each request in flight, its node and the callback that ends it."""
        self._request_count = 0
        self.loses_replies = False
        cluster.on_death = self._on_process_death

    async def post(self, rng: SeededRng, headers: Mapping[str, str], request: Document) -> Document | None:
        target, body, number = headers["X-Amz-Target"], msgspec.json.encode(request), self.any_node(rng)

        async def respond(server: Server) -> bytes:
            def run(attempt: Attempt | None) -> Operation[service.Reply]:
                return service.respond(Call(Session(server.database), server.catalog, attempt=attempt), target, body)

            return msgspec.json.encode((await server.retries.run_once("", headers, body, run)).document)

        if number and target.endswith(("TransactWriteItems", "UpdateItem")):
            self._on_transaction(number)
        reply = await self.run_at(number, rng, f"{target.partition('.')[2]} {body.decode()}", respond)
        return None if reply is None else msgspec.json.decode(reply, type=Document)

    async def changes(self, rng: SeededRng, bucket: bytes, cursor: str, limit: int) -> FeedPage | None:
        async def read(session: Session, node: Node) -> FeedPage:
            try:
                page = await feeds.changes(session, node, bucket, cursor, limit)
            except Failed as error:
                if error.failure.code is not Code.CURSOR_TOO_OLD:  # This can happen after a node's clock has jumped.
                    raise
                return FeedPage([], "", more=True)
            values = [(change.key, [one.value for one in change.result.siblings]) for change in page.changes]
            return FeedPage(values, page.cursor, page.more)

        return await self.perform(rng, f"changes of {bucket.decode()}", read)

    async def pause(self, delay_ms: float) -> None:
        await steps.Wait[None](lambda resume: self._resume_after(delay_ms, resume))

    async def perform[T](
        self, rng: SeededRng, what: str, operation: Callable[[Session, Node], Operation[T]]
    ) -> T | None:
        """Run an operation of the data layer at any node. Returns None if it fails."""
        return await self._perform_at(self.any_node(rng), rng, what, operation)

    async def result_at_all_members[T](
        self, rng: SeededRng, what: str, operation: Callable[[Session, Node], Operation[T]]
    ) -> T | None:
        """Run an operation at every member, and return their common result. Returns None if one fails, or the
        results differ.
        """
        members = [number for number in self._ready_nodes() if number in self._cluster.awaited_members()] or [0]
        results = [await self._perform_at(number, rng, what, operation) for number in members]
        return results[0] if all(result == results[0] for result in results) else None

    async def _perform_at[T](
        self, number: int, rng: SeededRng, what: str, operation: Callable[[Session, Node], Operation[T]]
    ) -> T | None:
        async def run(server: Server) -> T | Failure:
            session = Session(server.database)
            return await outcome_of(session, operation(session, server.node))

        result = await self.run_at(number, rng, what, run)
        return None if isinstance(result, Failure) else result

    async def run_at[T](
        self, number: int, rng: SeededRng, what: str, run: Callable[[Server], Operation[T]]
    ) -> T | None:
        """Run an operation at one node. Returns None if the node is down, or does not reply in time."""
        machine = self._cluster.machines.get(number)
        if machine is None or machine.node is None or (process := machine.process) is None:
            await self.pause(TIMEOUTS_MS[0])
            return None
        if number not in self._servers:
            database = Database(machine.node, machine.node.ports.clock, process, self._rng.random)
            self._servers[number] = Server(
                machine.node, database, Catalog(machine.node), RetryDeduplicator(machine.node.refusals)
            )
            machine.front_ends.append(self._servers[number])
        self._request_count += 1
        server, request = self._servers[number], self._request_count

        def start(resume: Callable[[T | None], None]) -> None:
            def end(result: T | None) -> None:
                if self._waiting.pop(request, None) is not None:
                    timeout.cancel()
                    self._cluster.loop.after_ms(0.01, lambda: resume(result))

            self._waiting[request] = number, end
            timeout = self._cluster.loop.after_ms(
                rng.choice(TIMEOUTS_MS[-1:] + TIMEOUTS_MS * self.loses_replies), lambda: end(None)
            )
            process.call_soon(lambda: steps.run(run(server), end))

        self._trace_event(request, KIND_INVOKE, f"c{request} → n{number}  {what}")
        result = await steps.Wait(start)
        is_lost = self.loses_replies and rng.chance(LOST_REPLY_SHARE)
        self._trace_event(request, KIND_RESULT, f"n{number} → c{request}  {'(lost) ' * is_lost}{result!r}")
        return None if is_lost else result

    def any_node(self, rng: SeededRng) -> int:
        return rng.choice(self._ready_nodes())

    def _ready_nodes(self) -> list[int]:
        return [number for number, machine in self._cluster.machines.items() if machine.ready] or [0]

    def _resume_after(self, delay_ms: float, resume: Callable[[None], None]) -> None:
        self._cluster.loop.after_ms(delay_ms, lambda: resume(None))

    def _on_process_death(self, number: int) -> None:
        self._servers.pop(number, None)
        for node, end in list(self._waiting.values()):
            if node == number:
                end(None)

    def _trace_event(self, request: int, kind: int, line: str) -> None:
        self._trace.event(self._cluster.loop.now_us, -request, kind, line.encode(), lambda: line)
