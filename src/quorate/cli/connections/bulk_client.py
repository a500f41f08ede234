"""The asynchronous client, as the long-running commands use it: gets, pages of keys, and puts of an import."""

from __future__ import annotations

import json
import time
from functools import partial
from math import ceil
from typing import Any

from quorate.cli.connections.new_options import NewOption
from quorate.cli.connections.tls import tls_context
from quorate.cli.import_export.export_format import Value, read_value
from quorate.cli.import_export.exporter import Stored
from quorate.client.asynchronous import Bucket
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire import commands
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.core.buckets import TTL_S_MAX
from quorate.core.errors import CallerError, OutcomeUnknown, Unavailable
from quorate.core.keyspace import canonical_name, slot_of_name
from quorate.core.pages.members import TOO_LARGE_FOR_ONE_VALUE

_COUNTS = {"hash": b"HLEN", "list": b"LLEN", "set": b"SCARD", "sorted-set": b"ZCARD", "stream": b"XLEN"}
_TOO_FEW = (
    "the key has fewer members than were imported: it has expired, or clients have removed members or replaced it. "
    "Import the whole collection again to replace it"
)


class ClusterAccess:
    """Enter it to connect, leave it to disconnect; raises `Unavailable` if no node answers."""

    def __init__(self, node: str, password: str | None, timeout_ms: float) -> None:
        self._node = node
        self.password = password
        self.calls = AsyncCalls(commands.seed_addresses(node), password, timeout_ms, tls_context())
        self.lifetimes = NewOption(b"LIFETIMES")
        """Of the commands that an export reads with."""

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

    def source(self, name: bytes) -> BucketSource:
        return BucketSource(self, name)

    def addresses(self) -> list[str]:
        """Those that were given, and then the members'."""
        members = self.calls.member_addresses()
        return list(dict.fromkeys([*[one.strip() for one in self._node.split(",")], *members]))

    async def clocks(self, bucket: bytes, key: bytes) -> list[Any]:
        """The version of a key at each replica."""
        reply = await self.calls.execute(_command(b"KV.WHERE", bucket, key, bytes), bucket, None)
        return sorted([sorted(one.get("clock", {}).items()) for one in json.loads(reply)["replicas"]])

    async def part(self, bucket: bytes, key: bytes, cursor: bytes) -> list[Any]:
        """See `exporter.ReadPart`."""

        async def read(*option: bytes) -> Any:
            return await self.calls.execute(_command(b"KV.GETPART", bucket, key, list, cursor, *option), bucket, None)

        reply: list[Any] = await self.lifetimes.send(read)
        return reply


def _command(verb: bytes, bucket: bytes, key: bytes, expects: type, *arguments: bytes) -> Command:
    """One that is safe to repeat."""
    name = canonical_name(bucket, key)
    return Command(verb.decode(), encode(verb, name, *arguments), expects, Safety.READ, slot_of_name(name))


def _extended(command: Command, *arguments: bytes) -> Command:
    """`command` with more arguments."""
    count, rest = command.head[1:].split(b"\r\n", 1)
    added = encode(*arguments).split(b"\r\n", 1)[1]
    command.head = b"*%d\r\n%b%b" % (int(count) + len(arguments), rest, added)
    return command


class BucketSource:
    """Reads a bucket for an export. See `exporter.Source`."""

    def __init__(self, access: ClusterAccess, bucket: bytes) -> None:
        self._access = access
        self._bucket = bucket

    async def keys_page(self, prefix: str, limit: int, cursor: str) -> tuple[list[str], str]:
        return await self._access.bucket(self._bucket).keys_page(prefix, limit, cursor)

    async def get(self, key: str) -> Stored:
        context, rows, *_ = await self._access.lifetimes.send(partial(self._get, key))
        return Stored(context, [read_value(data, content_type, *rest) for data, content_type, _, *rest in rows])

    async def _get(self, key: str, *option: bytes) -> Any:
        command = _extended(commands.get_command(self._bucket, key, None), *option)
        return await self._access.calls.execute(command, self._bucket, None)


class BucketSink:
    """Puts values into a bucket, or its `staged` bucket generation, with operation ids from outside (`importer`)."""

    def __init__(self, access: ClusterAccess, bucket: bytes, staged: int = 0) -> None:
        self._staged = staged
        self._calls = access.calls
        self._bucket = bucket
        self._exact_expiry = NewOption(b"PXAT")
        self._retry = NewOption(b"RETRY")
        self._context = NewOption(b"CTX")

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        """See `importer.Sink`. Raises `CallerError`, `Unavailable`, `OutcomeUnknown`."""
        put = partial(self._put, key, value, operation, context, age_ms)
        return await (self._exact_expiry.send(put) if value.expires_ms else put())

    async def _put(
        self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float, exact: bytes = b""
    ) -> str:
        lifetime = _lifetime_option(value.expires_ms, exact)
        if value.members_before:
            words = [b"%d" % value.members_before, value.content_type.encode(), value.data, *lifetime]
            put = partial(self._put_part, key, words, context)
            # No client writes a staged bucket.
            is_checked = await (self._retry.send(put) if age_ms and not self._staged else put())
            if not is_checked and not self._staged:
                await self._require_members(key, value)
            return ""
        command = commands.put_command(
            self._bucket, key, value.data, operation, context, None, None, value.content_type, None, False
        )
        # A resumed import may send it again. Only writes that are marked from the first attempt on are still recognised
        # after a client has replaced them (`Sibling.ended`).
        command.repeated, command.age_ms = True, age_ms
        reply: bytes = await self._calls.execute(self._directed(_extended(command, *lifetime)), self._bucket, None)
        return reply.decode("ascii")

    async def _put_part(self, key: bytes, words: list[bytes], context: str | None, *retry: bytes) -> bool:
        """True if the node has checked that the part continues the collection of `context`."""

        async def send(option: bytes = b"") -> bool:
            naming = [option, context.encode()] if option and context else []
            command = _command(b"KV.PUTPART", self._bucket, key, bytes, *words, *retry, *naming)
            command.safety = Safety.ONCE  # The importer repeats it, as a retry.
            return await self._calls.execute(self._directed(command), self._bucket, None) == b"OK" and bool(naming)

        return await (self._context.send(send) if context else send())

    async def _require_members(self, key: bytes, part: Value) -> None:
        """Raises `CallerError` unless the key has as many members as all parts so far."""
        kind = part.content_type.removeprefix("application/vnd.quorate.").removesuffix("+json")
        if kind not in _COUNTS:
            return
        document = json.loads(part.data)
        # Each part of a stream counts its head, beside at least one entry.
        added = len(document.get("entries", ()) if kind == "stream" else document)
        wanted = added + part.members_before // (2 if kind == "stream" else 1)
        try:
            size = await self._calls.execute(_command(_COUNTS[kind], self._bucket, key, int), self._bucket, None)
        except Unavailable as error:
            raise OutcomeUnknown(f"the part is stored, but the key cannot be read: {error}") from None
        if size < wanted:
            raise CallerError(_TOO_FEW)

    async def ttl_ms(self) -> int:
        """See `importer.Sink`."""
        return 1000 * int((await Bucket(self._calls, self._bucket, None).properties())["ttl"])

    async def exists(self, key: bytes) -> bool:
        """See `importer.Sink`."""
        if self._staged:
            return bool(await self.values(key))
        return bool(await self._calls.execute(_command(b"EXISTS", self._bucket, key, int), self._bucket, None))

    async def values(self, key: bytes) -> list[bytes]:
        """The values that `key` holds; an empty one stands for a very large collection. Raises `QuorateError`."""
        command = self._directed(commands.get_command(self._bucket, key, None))
        try:
            _, siblings = await self._calls.execute(command, self._bucket, None)
        except CallerError as error:
            if TOO_LARGE_FOR_ONE_VALUE not in str(error):
                raise
            return [b""]
        return [sibling[0] for sibling in siblings]

    def _directed(self, command: Command) -> Command:
        return _extended(command, b"STAGED", b"%d" % self._staged) if self._staged else command


def _lifetime_option(expires_ms: int | None, exact: bytes) -> list[bytes]:
    """`exact`: the name of the option for an expiry, if the nodes have it. Otherwise it is rounded up to seconds."""
    if not expires_ms:
        return [] if expires_ms is None else [b"TTL", b"0"]
    if exact:
        return [exact, b"%d" % expires_ms]
    return [b"TTL", b"%d" % min(TTL_S_MAX, max(1, ceil(expires_ms / 1000 - time.time())))]
