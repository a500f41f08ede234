"""The asynchronous client, as the long-running commands use it: gets, pages of keys, and puts of an import."""

from __future__ import annotations

import time
from math import ceil

from quorate.cli.connections.tls import tls_context
from quorate.cli.import_export.export_format import Value
from quorate.client.asynchronous import Bucket
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire import commands
from quorate.client.wire.protocol import Command, option
from quorate.core.buckets import TTL_S_MAX


class ClusterAccess:
    """Enter it to connect, leave it to disconnect; raises `Unavailable` if no node answers."""

    def __init__(self, node: str, password: str | None, timeout_ms: float) -> None:
        self.calls = AsyncCalls(commands.seed_addresses(node), password, timeout_ms, tls_context())

    async def __aenter__(self) -> ClusterAccess:
        await self.calls.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.calls.close()

    @property
    def cluster_id(self) -> str:
        """Of the cluster that it is connected with."""
        return self.calls.cluster_id

    def bucket(self, name: bytes) -> Bucket:
        return Bucket(self.calls, name, None)


class BucketSink:
    """Puts values into a bucket, or its `staged` bucket generation, with operation ids from outside (`importer`)."""

    def __init__(self, access: ClusterAccess, bucket: bytes, staged: int = 0) -> None:
        self._staged = staged
        self._calls = access.calls
        self._bucket = bucket

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        """See `importer.Sink`. Raises `CallerError`, `Unavailable`, `OutcomeUnknown`."""
        ttl = value.expires_ms
        if ttl:
            ttl = min(TTL_S_MAX, max(1, ceil(ttl / 1000 - time.time())))
        command = commands.put_command(
            self._bucket, key, value.data, operation, context, None, ttl, value.content_type, None, False
        )
        # A resumed import may send it again. Only writes that are marked from the first attempt on are still recognised
        # after a client has replaced them (`Sibling.ended`).
        command.repeated, command.age_ms = True, age_ms
        reply: bytes = await self._calls.execute(self._directed(command), self._bucket, None)
        return reply.decode("ascii")

    async def values(self, key: bytes) -> list[bytes]:
        """The values that `key` holds. Raises `QuorateError`."""
        command = self._directed(commands.get_command(self._bucket, key, None))
        _, siblings = await self._calls.execute(command, self._bucket, None)
        return [sibling[0] for sibling in siblings]

    def _directed(self, command: Command) -> Command:
        if self._staged:
            count, rest = command.head[1:].split(b"\r\n", 1)
            command.head = b"*%d\r\n%b%b" % (int(count) + 2, rest, option(b"STAGED", b"%d" % self._staged))
        return command
