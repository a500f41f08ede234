"""Wraps the asynchronous client for imports, exports and restores, which send many requests concurrently."""

import json
import time
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError, OutcomeUnknown, Unavailable
from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.connections.cluster_clock import clock_offset_ms
from quorate.cli.connections.link import reply_error
from quorate.cli.connections.tls import tls_context
from quorate.cli.import_export.copies import NOT_OWN_REASON
from quorate.cli.import_export.export_format import Value, read_value
from quorate.client.asynchronous import Bucket
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire import commands
from quorate.client.wire.protocol import NO_SLOT, PASSWORD_ADVICE, TLS_ADVICE, Command, Safety, encode
from quorate.data.typed.json_check import json_error
from quorate.interface.client_tools import Tool
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY
from quorate.values.versions.context_tokens import decode_context

_LENGTH_COMMANDS_BY_TYPE = {
    "hash": b"HLEN",
    "list": b"LLEN",
    "set": b"SCARD",
    "sorted-set": b"ZCARD",
    "stream": b"XLEN",
}
_PROBED_KEY = b"quorate import"
_MEMBERS_MISSING_TEXT = (
    "the key has fewer members than were imported: it has expired, or clients have removed members or replaced it. "
    "Import the whole collection again with --overwrite to replace it"
)


class ClusterAccess:
    """A connection to the whole cluster, as an async context manager. Raises `Unavailable` if no node answers."""

    def __init__(self, node: str, password: str | None, timeout_ms: float, region: str | None = None) -> None:
        self._node = node
        self.password = password
        seeds = commands.seed_addresses(node)
        self.calls = AsyncCalls(
            seeds, password, timeout_ms, tls_context(), region, client_name=Tool.BULK.value.decode()
        )
        self._clock_offset_ms = 0.0

    async def __aenter__(self) -> ClusterAccess:
        try:
            await self.calls.start()
        except CallerError as error:
            # The client's advice names Python's arguments, and not the command's options.
            for advice, reply in (PASSWORD_ADVICE, "NOAUTH "), (TLS_ADVICE, "NOTLS "):
                if advice in str(error):
                    raise CallerError(str(reply_error(reply))) from None
            raise
        try:
            await self._compare_clocks()
        except BaseException:
            await self.calls.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.calls.close()

    async def _compare_clocks(self) -> None:
        command = Command("TIME", encode(b"TIME"), list, Safety.READ, NO_SLOT)
        self._clock_offset_ms = clock_offset_ms(time.time(), await self.calls.execute(command, b"", None))

    def now_ms(self) -> float:
        """Return the cluster's time, by which values expire. This machine's clock may be wrong."""
        return time.time() * 1000 + self._clock_offset_ms

    def bucket(self, name: bytes) -> Bucket:
        return Bucket(self.calls, name, None)

    def addresses(self) -> list[str]:
        """Return the addresses from the command line, followed by those of the members."""
        members = self.calls.member_addresses()
        return list(dict.fromkeys([*[one.strip() for one in self._node.split(",")], *members]))


def _key_command(verb: bytes, bucket: bytes, key: bytes, expects: type, *arguments: bytes) -> Command:
    """Build a command on one key that is safe to retry."""
    name = canonical_name(bucket, key)
    return Command(verb.decode(), encode(verb, name, *arguments), expects, Safety.READ, slot_of_name(name))


def _with_arguments(command: Command, *arguments: bytes) -> Command:
    count, rest = command.head[1:].split(b"\r\n", 1)
    added = encode(*arguments).split(b"\r\n", 1)[1]
    command.head = b"*%d\r\n%b%b" % (int(count) + len(arguments), rest, added)
    return command


@dataclass
class BucketSource:
    """Reads a bucket for an export."""

    access: ClusterAccess
    bucket: bytes
    _last_key: bytes = b""

    async def page(self, cursor: str) -> tuple[list[tuple[str, list[Value]]], str]:
        """Return a page of keys with their values, and the next cursor. If a key comes without values, the caller must
        read it with `get`."""
        # Ask a replica of the partition in which the last page ended: it reads the values from its own disk.
        slot = slot_of_name(canonical_name(self.bucket, self._last_key))
        head = encode(b"KV.SNAPSHOT", self.bucket, b"ROWS", cursor.encode())
        command = Command("KV.SNAPSHOT", head, list, Safety.READ, slot)
        try:
            following, rows, *_ = await self.access.calls.execute(command, self.bucket, None)
        except Unavailable:  # Fall back to listing only the keys, which is faster.
            keys, cursor = await self.access.bucket(self.bucket).keys_page("", LIST_PAGE_KEYS_MAX, cursor)
            return [(key, []) for key in keys], cursor
        self._last_key = rows[-1][0] if rows else self._last_key
        found = [
            (key.decode("utf-8", "surrogateescape"), [read_value(*one) for one in values]) for key, values, *_ in rows
        ]
        return found, following.decode()

    async def get(self, key: str) -> list[Value]:
        command = _with_arguments(commands.get_command(self.bucket, key, None), b"LIFETIMES")
        _, rows, *_ = await self.access.calls.execute(command, self.bucket, None)
        return [replace(read_value(row[0], row[1], *row[3:5]), written_ms=row[2]) for row in rows]

    async def part(self, key: bytes, cursor: bytes) -> list[Any]:
        """Read the part of a large collection that begins at `cursor`."""
        command = _key_command(b"KV.GETPART", self.bucket, key, list, cursor, b"LIFETIMES")
        return list(await self.access.calls.execute(command, self.bucket, None) or ())


class Held(NamedTuple):
    """What a key holds. A value that follows the bucket's `ttl` has the expiry None."""

    values: list[Value]
    """Of a very large collection, only the first part."""
    context: str | None
    written_ms: int
    next_part: tuple[bytes, int] | None = None
    """The cursor of a collection's next part, and the number of members before it."""


def _held_value(data: bytes, content_type: bytes, expires_ms: int, follows_bucket: int, before: int = 0) -> Value:
    expiry = None if follows_bucket and expires_ms else expires_ms
    return Value(data, content_type.decode("utf-8", "replace"), expiry, before)


class BucketSink:
    """Writes imported rows to a bucket, or to the `staged` epoch that will later replace the bucket's keys."""

    def __init__(self, access: ClusterAccess, bucket: bytes, staged: int = 0) -> None:
        self._staged_epoch = staged
        self._calls = access.calls
        self._bucket = bucket
        self.now_ms = access.now_ms

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        """Store `value`, and return the new context. It replaces what `context` covers, or everything if that is None.

        A retry with the same `operation` id counts as the same write, and `age_ms` is the time since the first attempt.
        If `value` is a later part of a collection, it is added to the key, and `context` is the first part's or empty.
        """
        if value.deletes:
            return await self._send_delete(key, operation, context, age_ms)
        if not value.members_before:
            return await self._send_put(key, value, operation, context, age_ms)
        await self._put_part(key, value, context, is_retry=bool(age_ms))
        return ""

    async def _send_put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        command = commands.put_command(
            self._bucket, key, value.data, operation, context, None, None, value.content_type, None, False
        )
        # Flag the write as repeatable from its first attempt, because a resumed import may send it again. Without the
        # flag, nodes cannot recognise the retry once the value has been overwritten.
        command.repeated, command.age_ms = True, age_ms
        command = self._with_staged_epoch(_with_arguments(command, *_expiry_option(value.expires_ms)))
        if json_error(value.data, value.content_type):
            command = _with_arguments(command, b"IMPORT")
        return await self._write(command)

    async def _send_delete(self, key: bytes, operation: int, context: str | None, age_ms: float) -> str:
        assert not self._staged_epoch, "a load rejects deletes"
        command = commands.delete_command(self._bucket, key, operation, context, None, False)
        command.repeated = True
        command.age_ms = age_ms
        if self._bucket.startswith(BUCKET_PREFIX):
            command = _with_arguments(command, b"IMPORT")
        return await self._write(command)

    async def _write(self, command: Command) -> str:
        reply = await self._calls.execute(command, self._bucket, None)
        if not isinstance(reply, bytes):  # In a `conflicts=none` bucket, the key has changed since the context.
            raise CallerError(NOT_OWN_REASON)
        return reply.decode("ascii")

    async def _put_part(self, key: bytes, part: Value, context: str | None, is_retry: bool) -> None:
        """Add `part` to the collection at `key`. `context` is that of the first part, or empty if that part was in
        another file."""
        words = [b"%d" % part.members_before, part.content_type.encode(), part.data, *_expiry_option(part.expires_ms)]
        if is_retry and not self._staged_epoch:  # Clients cannot write to a staged epoch, so it needs no check.
            words.append(b"RETRY")
        if context:
            words += [b"CTX", context.encode()]
        command = _key_command(b"KV.PUTPART", self._bucket, key, bytes, *words)
        command.safety = Safety.ONCE  # The importer retries this write itself, with the checks that a retry needs.
        reply = await self._calls.execute(self._with_staged_epoch(command), self._bucket, None)
        if not (context and reply == b"OK") and not self._staged_epoch:
            await self._require_members(key, part)

    async def _require_members(self, key: bytes, part: Value) -> None:
        """Raise `CallerError` if the collection has fewer members than `part` and the earlier parts together."""
        kind = part.content_type.removeprefix("application/vnd.quorate.").removesuffix("+json")
        if kind not in _LENGTH_COMMANDS_BY_TYPE:
            return
        document = json.loads(part.data)
        # Each part of a stream repeats the stream's header, which counts as one member.
        added = len(document.get("entries", ()) if kind == "stream" else document)
        wanted = added + part.members_before // (2 if kind == "stream" else 1)
        try:
            size = await self._calls.execute(
                _key_command(_LENGTH_COMMANDS_BY_TYPE[kind], self._bucket, key, int), self._bucket, None
            )
        except Unavailable as error:
            raise OutcomeUnknown(
                f"this part of the collection is stored, but the key cannot be read back: {error}"
            ) from None
        if size < wanted:
            raise CallerError(_MEMBERS_MISSING_TEXT)

    async def properties(self) -> dict[str, Any]:
        return await Bucket(self._calls, self._bucket, None).properties()

    async def ttl_ms(self) -> int:
        return 1000 * int((await self.properties())["ttl"])

    async def epoch_id(self) -> int:
        """Return a number that changes when the bucket is deleted or replaced."""
        # The hash of a key in its context includes the bucket's epoch.
        return decode_context((await self.read(_PROBED_KEY)).context or "").key_hash

    def is_table_description(self, key: bytes) -> bool:
        return key == DESCRIPTION_KEY and self._bucket.startswith(BUCKET_PREFIX)

    async def read(self, key: bytes) -> Held:
        try:
            command = commands.get_for_update_command(self._bucket, key)
            token, rows, *_ = await self._calls.execute(command, self._bucket, None)
        except CallerError as error:
            if code_of(error) is not ReplyCode.COLLECTION_TOO_LARGE:
                raise
            return await self.read_part(key, b"", 0)
        values = [_held_value(row[0], row[1], *row[3:5]) for row in rows]
        return Held(values, token.decode("ascii"), max((row[2] for row in rows), default=0))

    async def read_part(self, key: bytes, cursor: bytes, before: int) -> Held:
        command = _key_command(b"KV.GETPART", self._bucket, key, list, cursor, b"LIFETIMES")
        if not (part := await self._calls.execute(command, self._bucket, None)):
            return Held([], None, 0)
        data, content_type, expires_ms, members, cursor, follows_bucket, written_ms, *_ = part
        value = _held_value(data, content_type, expires_ms, follows_bucket, before)
        return Held([value], None, written_ms, (cursor, before + members) if cursor else None)

    async def exists(self, key: bytes) -> bool:
        if self._staged_epoch:
            return bool(await self.values(key))
        return bool(await self._calls.execute(_key_command(b"EXISTS", self._bucket, key, int), self._bucket, None))

    async def values(self, key: bytes) -> list[bytes]:
        """Return the values of `key`. A very large collection is returned as empty bytes. Raises `QuorateError`."""
        command = self._with_staged_epoch(commands.get_command(self._bucket, key, None))
        try:
            _, siblings, *_ = await self._calls.execute(command, self._bucket, None)
        except CallerError as error:
            if code_of(error) is not ReplyCode.COLLECTION_TOO_LARGE:
                raise
            return [b""]
        return [sibling[0] for sibling in siblings]

    def _with_staged_epoch(self, command: Command) -> Command:
        return _with_arguments(command, b"STAGED", b"%d" % self._staged_epoch) if self._staged_epoch else command


def _expiry_option(expires_ms: int | None) -> list[bytes]:
    """Return the options of KV.PUT that set the expiry `expires_ms` (see `Value.expires_ms`)."""
    if expires_ms is None:
        return []
    return [b"PXAT", b"%d" % expires_ms] if expires_ms else [b"TTL", b"0"]
