"""The asynchronous client: `quorate.aio.connect`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from time import monotonic
from types import GenericAlias, UnionType
from typing import TYPE_CHECKING, Any, cast, overload
from uuid import uuid4

from quorate.base.errors import (
    BatchError,
    CallerError,
    ConditionNotMet,
    Forbidden,
    OutcomeUnknown,
    Overloaded,
    QuorateError,
    Unavailable,
)
from quorate.base.reply_codes import ReplyCode
from quorate.client.asynchronous_collections import Counter, Lifetime, Map, Set, SortedSet
from quorate.client.asynchronous_indexes import Changes, Index, ask_indexes, paged, set_feed
from quorate.client.asynchronous_locks import Lock
from quorate.client.asynchronous_queues import List, Stream
from quorate.client.asynchronous_transactions import Function, run_transaction
from quorate.client.calls import Calls, document, execute_cluster_wide
from quorate.client.calls.batches import read_all, write_all
from quorate.client.flattening import check_keys, needs_check
from quorate.client.indexed_writes import codec_for_write
from quorate.client.options import SEEDS_DEFAULT, TIMEOUT_DEFAULT_MS, connection_options, given_timeout, traced
from quorate.client.policy.pauses import CONTENDED_REQUEST_MS, UpdateTime
from quorate.client.running_transaction import RUNNING_TRANSACTION
from quorate.client.typed import codec_of, encode_update
from quorate.client.values import Codec, Got, Merging, got_of_reply, merged_value, not_met, refuse_collection
from quorate.client.wire import commands
from quorate.client.wire.commands import Context, Key, Seconds
from quorate.client.wire.protocol import Command
from quorate.client.write_context import WriteContext
from quorate.dynamo.ring.buckets import ALL_REGIONS, DROP_SIBLINGS, EMPTY_SETTINGS
from quorate.dynamo.ring.ring import Ring

if TYPE_CHECKING:
    from os import PathLike
    from ssl import SSLContext

    from quorate.client.calls.asynchronous import AsyncCalls


_CHANGE_POLL_S = 0.1
_CHANGE_POLLS_MAX = 6_000
_POLLS_PER_STATUS_CHECK = 20
_RING_POLLS_MAX = 20
_GRADUAL_PROPERTIES = ("n", "r", "w", "conflicts", "regions", "placement")
"""The bucket properties whose changes take effect only once the new replicas have the data."""
_OMITTED_PROPERTY_DEFAULTS = {"regions": ALL_REGIONS, "placement": "spread"}
"""Default values of properties. A node omits a property from its reply if it has this value."""
_ALWAYS_CONFLICTED_ERROR = (
    "the update was not done: other clients have changed the key before each attempt could write. Repeat it, allow "
    "more time with timeout_ms, or use a counter"
)


class Client:
    """A client of a Quorate cluster. Create one with `connect`."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def __repr__(self) -> str:
        return f"<Client of {self._calls}>"

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Idempotent.

        Asynchronous calls in progress fail as if their connections were lost. Other calls run until they finish or time
        out.
        """
        await self._calls.close()

    @overload
    def bucket[T](
        self, name: str | bytes, *, type: type[T], merge: Callable[[T, T], T] | None = None
    ) -> Bucket[T, T | None]: ...

    @overload
    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: UnionType | None = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> Bucket: ...

    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: Any = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> Bucket:
        """Return the bucket `name`, which need not exist yet. Raises `CallerError` if the name is invalid.

        `codec` encodes and decodes the bucket's values, unless a call passes its own.

        With a `type`, such as a dataclass, a msgspec struct or a Pydantic model, values are stored as JSON, and checked
        when they are written and read. `merge(a, b)` combines siblings for `get(key).value` and for `update`. Its
        result should not depend on their order, nor change if one is merged twice.
        """
        return Bucket(self._calls, commands.bucket_of(name), codec_of(codec, type, merge))

    async def transaction[T](self, function: Function[T], timeout_ms: float | None = None) -> T:
        """Run `function(tx)` as one transaction on any keys of `conflicts=none` buckets, and return its result.

        The function reads and writes through `tx.bucket(name)`. Its writes take effect together when it returns, and
        not at all if it raises. If a key that it has read changes before then, its result or exception is discarded and
        it runs again, so it should have no other effects. Inside the function, a write through `Client.bucket` raises
        `CallerError`, and this client's reads of `conflicts=none` keys are part of the transaction, except for
        listings and `local` reads.

        Nothing was written after `CallerError`, `Unavailable`, or `ConditionNotMet`, which means that other clients
        were faster for `timeout_ms` (by default a minute). After `OutcomeUnknown`, either all writes take effect or
        none: read the keys to find out.
        """
        return await run_transaction(self._calls, function, timeout_ms)

    async def status(self) -> dict[str, Any]:
        """Return the state of the cluster as one node sees it, with a report from every reachable node."""
        return await document(self._calls, commands.read_command("KV.STATUS"))

    async def ring(self) -> Ring:
        """Fetch the current ring, which shows the owner of each partition for reads."""
        return commands.ring_of_reply(await execute_cluster_wide(self._calls, commands.ring_command(None)))[0]

    async def where(self, bucket: str | bytes, key: Key) -> dict[str, Any]:
        """Return a key's slot, partition and preference list, and what each replica currently stores for it."""
        return await document(self._calls, commands.where_command(commands.bucket_of(bucket), key))

    async def buckets(self) -> dict[str, Any]:
        """Return the properties of each bucket that has any set, by name."""
        return await document(self._calls, commands.read_command("KV.BUCKETS"))

    async def bucket_sizes(self) -> dict[str, dict[str, int]]:
        """Return the estimated `keys` and `bytes` of each bucket that holds data, by name. Raises `Unavailable`."""
        sizes: dict[str, dict[str, int]] = {}
        cursor: Any = ""
        while cursor is not None:
            options = [b"CURSOR", cursor.encode()] if cursor else []
            page = await document(self._calls, commands.read_command("KV.SIZES", *options))
            if not page["complete"]:
                raise Unavailable("some partitions have no reachable replica, so buckets could be missing")
            sizes.update({one.pop("bucket"): one for one in page["buckets"]})
            cursor = page["cursor"]
        return sizes


class Bucket[Written = Any, Read = Any]:
    """A named set of keys that share their properties. Get one with `Client.bucket`.

    Every call raises `CallerError` for wrong arguments, and `Unavailable` or `Overloaded` if it was certainly not done.
    A write raises `OutcomeUnknown` if it may have been done, and that error's `retry()` repeats it safely. `timeout_ms`
    limits a call with all its retries. A TTL is a whole number of seconds, or a `timedelta`.
    """

    __slots__ = ("_calls", "_codec", "_name")

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)  # Lets annotations omit the second parameter.

    def __init__(self, calls: Calls, name: bytes, codec: Codec | None) -> None:
        self._calls = calls
        self._name = name
        self._codec = codec

    def __repr__(self) -> str:
        return f"<Bucket {commands.key_text(self._name)!r}>"

    async def put(
        self,
        key: Key,
        value: Written,
        context: Context | None = None,
        w: int | None = None,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
        *,
        if_absent: bool = False,
        if_present: bool = False,
        if_context: Context | None = None,
    ) -> WriteContext:
        """Store `value` under `key`, and return the context that covers it.

        By default, the value replaces whatever the key holds. With the `context` of an earlier get or put, it replaces
        only the values seen then. With an empty `context`, it is added as a sibling, if the bucket keeps siblings.
        With `context` or `if_context`, the key keeps its own TTL, as in `update`, unless you pass `ttl`.

        `w` is the number of replicas that must store it, and `ttl` the time until it expires, with 0 for never. Both
        default to the bucket's properties. With `strict`, fallback nodes do not count towards `w`.

        A put can have a condition, which needs a majority of the key's replicas: `if_absent`, `if_present`, or
        `if_context`, which requires that the key is unchanged since that context. If it is not met, nothing is stored,
        and `ConditionNotMet` is raised, whose `got` is the key's current content. In a `conflicts=none` bucket,
        `context` acts like `if_context`, and an empty one like `if_absent`.

        If the key holds a map, set or other collection, a JSON object or array needs a `content_type`. Without one, it
        would turn the collection into plain JSON, and raises `WrongType`.
        """
        codec = codec or self._codec
        writer = None if codec is None else await codec_for_write(self._calls, self._name, codec, timeout_ms)
        level = self._calls.level()
        command = commands.put_command(
            self._name,
            key,
            value,
            commands.operation_id(),
            context,
            w,
            ttl,
            content_type,
            writer,
            strict,
            commands.condition_of(context, if_absent, if_present, if_context),
            level,
        )
        if needs_check(level, value, content_type, writer):
            await check_keys(self._calls, self._name, [key], timeout_ms)
        return await self._write(command, key, codec, timeout_ms)

    async def add(
        self,
        value: Written,
        *,
        w: int | None = None,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
    ) -> str:
        """Store `value` under a new, random key, and return that key. The arguments are those of `put`.

        After `OutcomeUnknown`, its `retry()` returns the key, and creates no second one.
        """
        key = uuid4().hex
        writer = await codec_for_write(self._calls, self._name, self._codec, timeout_ms)
        command = commands.put_command(
            self._name, key, value, commands.operation_id(), None, w, ttl, content_type, writer, strict
        )
        return await self._write_new_key(command, key, timeout_ms)

    async def _write_new_key(self, command: Command, key: str, timeout_ms: float | None) -> str:
        try:
            await self._write(command, key, self._codec, timeout_ms)
        except OutcomeUnknown as error:
            error.repeat = partial(self._write_new_key, command, key)
            raise
        return key

    async def get(
        self,
        key: Key,
        r: int | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        *,
        local: bool = False,
    ) -> Got[Read]:
        """Read `key`. The result is falsy if the key is absent. `r` overrides the number of replicas that must answer.

        With `local`, a `conflicts=none` key is read from a copy in the client's region, even while that is cut off. The
        value may be old. `get_many`, `keys`, `range` and index queries take `local` too.
        """
        command = commands.get_command(self._name, key, r, local)
        reply = await self._calls.execute(command, self._name, timeout_ms)
        if (transaction := RUNNING_TRANSACTION.get()) is not None and not local:
            reply = await transaction._join_read(self._calls, self._name, key, reply)
        return got_of_reply(reply, codec or self._codec, key)

    async def get_many[KeyT: Key](
        self,
        keys: Iterable[KeyT],
        r: int | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        *,
        local: bool = False,
    ) -> dict[KeyT, Got[Read]]:
        """Read `keys`, and return each with the result of its `get`, which is falsy if it is absent.

        The requests are pipelined in batches, and `timeout_ms` applies to each batch. Raises the first error. The keys
        are not read at one instant: use a transaction for that.
        """
        reads = {key: commands.get_command(self._name, key, r, local) for key in _check_key_list(keys, "get")}
        replies = await read_all(self._calls, list(reads.values()), self._name, timeout_ms)
        if (transaction := RUNNING_TRANSACTION.get()) is not None and not local:
            join = partial(transaction._join_read, self._calls, self._name)
            replies = [await join(key, reply) for key, reply in zip(reads, replies, strict=True)]
        return {key: got_of_reply(reply, codec or self._codec, key) for key, reply in zip(reads, replies, strict=True)}

    async def put_many[KeyT: Key](
        self,
        values: Mapping[KeyT, Written],
        *,
        contexts: Mapping[KeyT, Context] | None = None,
        w: int | None = None,
        ttl: Seconds | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
    ) -> dict[KeyT, WriteContext]:
        """Store each of `values` under its key, and return each key's new context.

        Each key succeeds or fails separately. If any fails, `BatchError` is raised, with the outcome of each. After any
        other error, nothing was written. `contexts` has the `context` of some or all keys. The other arguments work as
        in `put` and `get_many`.
        """
        if not isinstance(values, Mapping):
            raise CallerError(f"put_many takes a dictionary of keys and values; got a {type(values).__name__}")
        writes, seen, level = {}, contexts or {}, self._calls.level()
        writer = await codec_for_write(self._calls, self._name, self._codec, timeout_ms)
        for key, value in values.items():
            try:
                writes[key] = commands.put_command(
                    self._name,
                    key,
                    value,
                    commands.operation_id(),
                    seen.get(key),
                    w,
                    ttl,
                    None,
                    writer,
                    strict,
                    None,
                    level,
                )
            except CallerError as error:
                raise CallerError(f"nothing was written, because of key {key!r:.100}: {error}") from None
            writes[key].queue_behind(len(writes) - 1)
        unchecked = [key for key, value in values.items() if needs_check(level, value, None, writer)]
        await check_keys(self._calls, self._name, unchecked, timeout_ms)
        return await self._write_many(writes, timeout_ms)

    async def delete_many[KeyT: Key](
        self,
        keys: Iterable[KeyT],
        *,
        contexts: Mapping[KeyT, Context] | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
    ) -> dict[KeyT, WriteContext]:
        """Delete `keys`, and return each key's new context. Raises `BatchError` as `put_many` does."""
        seen = contexts or {}
        writes = {
            key: commands.delete_command(self._name, key, commands.operation_id(), seen.get(key), w, strict)
            for key in _check_key_list(keys, "delete")
        }
        return await self._write_many(writes, timeout_ms)

    async def _write_many[KeyT: Key](
        self, writes: dict[KeyT, Command], timeout_ms: float | None
    ) -> dict[KeyT, WriteContext]:
        replies = await write_all(self._calls, list(writes.values()), self._name, timeout_ms)
        outcomes: dict[KeyT, str | QuorateError] = {}
        for (key, command), reply in zip(writes.items(), replies, strict=True):
            if isinstance(reply, OutcomeUnknown):
                reply.repeat = partial(self._write, command, key, self._codec)
            if isinstance(reply, list):
                outcomes[key] = not_met(command.verb, reply, self._codec, key)
            else:
                outcomes[key] = WriteContext(reply, "ascii", "replace") if isinstance(reply, bytes) else reply
        failed = [key for key, outcome in outcomes.items() if isinstance(outcome, QuorateError)]
        if failed:
            raise BatchError(
                f"{len(failed)} of {len(outcomes)} writes have failed or have an unknown outcome: see this error's "
                f".errors. The first is {failed[0]!r:.100}: {outcomes[failed[0]]}",
                outcomes,
            )
        return cast(dict[KeyT, WriteContext], outcomes)

    async def contains(self, key: Key, timeout_ms: float | None = None) -> bool:
        """True if `key` holds a value of any type. The value is not transferred."""
        return await self.ttl(key, timeout_ms) is not None

    async def delete(
        self,
        key: Key,
        context: Context | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
        *,
        if_context: Context | None = None,
    ) -> WriteContext:
        """Delete the key's values, or only those that `context` covers. Return the context that covers the deletion.

        `w`, `strict` and `if_context` work as in `put`.
        """
        condition = commands.condition_of(context, False, False, if_context)
        command = commands.delete_command(self._name, key, commands.operation_id(), context, w, strict, condition)
        return await self._write(command, key, self._codec, timeout_ms)

    async def _write(self, command: Command, key: Key, codec: Codec | None, timeout_ms: float | None) -> WriteContext:
        """Run a put or delete command, and return the key's new context."""
        try:
            reply: bytes | list[Any] = await self._calls.execute(command, self._name, timeout_ms)
        except OutcomeUnknown as error:
            error.repeat = partial(self._write, command, key, codec)
            raise
        if isinstance(reply, list):
            raise not_met(command.verb, reply, codec, key)
        return WriteContext(reply, "ascii", "replace")

    async def update(
        self,
        key: Key,
        change: Callable[[Read], Written],
        merge: Callable[[Written, Written], Written] | None = None,
        ttl: Seconds | None = None,
        timeout_ms: float | None = None,
        *,
        attempts: int = commands.UPDATE_ATTEMPTS_DEFAULT,
        keep_ttl: bool = False,
        may_start_empty: bool = False,
    ) -> Written:
        """Read `key`, apply `change` to its value, write the result back, and return that result.

        `change` receives None if the key is absent. Siblings are first combined with `merge(a, b)`, by default the
        bucket's, and raise `SiblingsError` if there is none. After `OutcomeUnknown`, call its `retry()`, because
        another `update` might apply the change twice. `retry()` returns the context, as `put` does, not the value.

        Without `ttl`, a key keeps its own TTL, and a TTL that comes from the bucket starts again. With `keep_ttl`, an
        existing key keeps its expiry in both cases, and `ttl` applies only to a new key.

        Stored fields that the bucket's type lacks are kept. `WrongType` is raised if siblings differ in such a field,
        or if `change` alters an item of a list that has one. It is also raised for a map, set or other collection.

        In a `conflicts=none` bucket, the update is atomic. If another client writes first, `change` is called again
        with the new value, so it should have no side effects. If that goes on for `timeout_ms` (by default a minute),
        `ConditionNotMet` is raised, and nothing is written.

        In other buckets, concurrent updates become siblings, which the next update merges. If the key has no room for
        another, an update with `merge` reads again, and calls `change` again. With last-write-wins, one of two
        concurrent updates is lost.

        If the key cannot be read, `Unavailable` is raised. With `may_start_empty`, an update in a `siblings` bucket
        that is not strict then calls `change(None)`, and adds the result as a sibling. That needs a `merge` that loses
        nothing of either value, such as the union of two carts.

        The retries within `timeout_ms` count as three `attempts`. If the update was certainly not done by then, each
        further attempt reads again, and has its own `timeout_ms`.
        """
        if merge is None and isinstance(self._codec, Merging):
            merge = self._codec.merge
        if may_start_empty and merge is None:
            raise CallerError("may_start_empty adds a sibling, so it needs merge=…, in this call or for the bucket")
        attempt = partial(self._read_modify_write, key, change, merge, ttl, keep_ttl, may_start_empty, timeout_ms)
        for _ in range(commands.update_restarts(attempts)):
            try:
                return await attempt()
            except Unavailable as error:
                if isinstance(error, Overloaded):
                    await self._calls.sleep(error.retry_after_ms / 1000)
        return await attempt()

    async def _read_modify_write(
        self,
        key: Key,
        change: Callable[[Any], Written],
        merge: Callable[[Any, Any], Any] | None,
        ttl: Seconds | None,
        keep_ttl: bool,
        may_start_empty: bool,
        timeout_ms: float | None,
    ) -> Written:
        total_ms = self._calls.timeout_ms if timeout_ms is None else timeout_ms
        time = UpdateTime(monotonic() * 1000, commands.check_timeout(total_ms), timeout_ms is None)
        with time.on_key(commands.name_of(self._name, key)):
            while True:
                command = commands.get_for_update_command(self._name, key)
                try:
                    reply = await self._calls.execute(command, self._name, time.left_ms(monotonic() * 1000))
                    got = got_of_reply(reply, self._codec, key)
                except Unavailable as error:
                    if time.failed_from_contention(monotonic() * 1000):
                        continue
                    if not may_start_empty or isinstance(error, Overloaded) or not await self._keeps_siblings():
                        raise
                    got = Got("", [])
                    time.restart(monotonic() * 1000)
                time.extend_deadline(command.waited_ms)
                refuse_collection(got, key)
                value = change(merged_value(got, merge))
                try:
                    await self._write_update_result(
                        key, value, got, commands.ttl_of_update(got, ttl, keep_ttl), time, merge
                    )
                    return value
                except ConditionNotMet as error:
                    pause_ms = time.pause_ms(monotonic() * 1000, error.got.context)
                    if not pause_ms:
                        raise ConditionNotMet(_ALWAYS_CONFLICTED_ERROR, error.got) from None
                    await self._calls.sleep(pause_ms / 1000)
                except CallerError as error:
                    if merge is None or error.code != ReplyCode.SIBLING_LIMIT:
                        raise
                    pause_ms = time.pause_ms(monotonic() * 1000, got.context)
                    if not pause_ms:
                        raise
                    await self._calls.sleep(pause_ms / 1000)
                except Unavailable:
                    if not time.failed_from_contention(monotonic() * 1000):
                        raise

    async def _keeps_siblings(self) -> bool:
        """True if this bucket keeps siblings and is not strict. A put with an empty context then replaces nothing, and
        fallbacks may store it."""
        try:
            found = await self.properties()
        except QuorateError:
            return False
        return found["conflicts"] == "siblings" and not found["strict"] and "becomes" not in found

    async def _write_update_result(
        self,
        key: Key,
        value: Any,
        got: Got,
        ttl: Seconds | commands.Expiry | None,
        time: UpdateTime,
        merge: Callable[[Any, Any], Any] | None,
    ) -> None:
        """Write the result of an update. If it times out behind other writes of the key, retry with more time."""
        context = got.context
        writer = await codec_for_write(self._calls, self._name, self._codec, time.left_ms(monotonic() * 1000))
        data, content_type = encode_update(writer, value, got, key)
        operation, level = commands.operation_id(), self._calls.level()
        command = commands.put_command(
            self._name, key, data, operation, context, None, ttl, None, None, False, None, level, content_type
        )
        timeout_ms = time.left_ms(monotonic() * 1000)
        try:
            await self._write(command, key, self._codec, timeout_ms)
        except OutcomeUnknown as error:
            if not (
                time.failed_from_contention(monotonic() * 1000)
                or (time.renews and await self._has_changed(key, context))
            ):
                raise
            repeat = partial(error.retry, max(timeout_ms or self._calls.timeout_ms, CONTENDED_REQUEST_MS))
        else:
            return
        while True:
            try:
                await repeat()
                return
            except OutcomeUnknown as error:
                if (
                    merge is None
                    or error.code != ReplyCode.SIBLING_LIMIT
                    or not await self._make_room(key, ttl, time, merge)
                ):
                    raise

    async def _make_room(
        self, key: Key, ttl: Seconds | commands.Expiry | None, time: UpdateTime, merge: Callable[[Any, Any], Any]
    ) -> bool:
        """Merge the siblings of `key`, and pause. A write that may have been done cannot begin again with a new read,
        so its retry needs room for one more sibling. Returns False if the update's time is up."""
        context = ""
        with suppress(QuorateError):
            got = await self.get(key, timeout_ms=time.left_ms(monotonic() * 1000))
            context = got.context
            if len(got.siblings) > 1:
                await self._write_update_result(key, merged_value(got, merge), got, ttl, time, None)
        pause_ms = time.pause_ms(monotonic() * 1000, context)
        await self._calls.sleep(pause_ms / 1000)
        return pause_ms > 0

    async def _has_changed(self, key: Key, context: str) -> bool:
        try:
            return (await self.get(key)).context != context
        except QuorateError:
            return False

    async def expire(self, key: Key, seconds: Seconds | None, timeout_ms: float | None = None) -> None:
        """Set the TTL of `key`, whatever its type. With None, the key never expires. 0 raises `CallerError`.

        This does nothing if the key does not exist, so add something to a counter, map or set first.
        """
        await Lifetime(self._calls, self._name, key).change(seconds, timeout_ms)

    async def persist(self, key: Key, timeout_ms: float | None = None) -> None:
        """Remove the TTL of `key`, whatever its type. This does nothing if the key does not exist."""
        await self.expire(key, None, timeout_ms)

    async def ttl(self, key: Key, timeout_ms: float | None = None) -> int | None:
        """Return the seconds until `key` expires: 0 if it never does, and None if it does not exist."""
        return await Lifetime(self._calls, self._name, key).left(timeout_ms)

    def keys(self, prefix: Key = "", limit: int | None = None, *, local: bool = False) -> AsyncIterator[str]:
        """Iterate over at most `limit` keys that start with `prefix`. Bytes that are not UTF-8 are escaped."""
        return paged(partial(self.keys_page, prefix, local=local), limit)

    async def keys_page(
        self, prefix: Key = "", limit: int = 100, cursor: str = "", *, local: bool = False
    ) -> tuple[list[str], str]:
        """Return one page of keys, and the cursor of the next page.

        Only an empty cursor marks the last page: deleted keys can make any page short or empty.
        """
        command = commands.keys_command(self._name, prefix, commands.page_size(limit), cursor, local)
        return commands.page_of_reply(await execute_cluster_wide(self._calls, command, self._name))

    def range(
        self,
        prefix: Key,
        start: Key = "",
        stop: Key = "",
        limit: int | None = None,
        reverse: bool = False,
        *,
        local: bool = False,
    ) -> AsyncIterator[tuple[str, Got[Read]]]:
        """Iterate in order over keys that share a tag, with their values. `prefix` must contain the tag, as in
        "{alice}".

        `start` and `stop` are what follows the prefix: the range includes `start`, and ends before `stop`. With
        `reverse`, the last key comes first. It yields at most `limit` keys.
        """
        return paged(partial(self.range_page, prefix, start, stop, reverse=reverse, local=local), limit)

    async def range_page(
        self,
        prefix: Key,
        start: Key = "",
        stop: Key = "",
        limit: int = 100,
        reverse: bool = False,
        cursor: str = "",
        *,
        local: bool = False,
    ) -> tuple[list[tuple[str, Got[Read]]], str]:
        """Return one page of a `range`, and the cursor of the next page. An empty cursor marks the last page.

        A cursor is a position between two keys, so in the opposite direction it leads back over its own page.
        """
        command = commands.range_command(
            self._name, prefix, start, stop, commands.page_size(limit), reverse, cursor, local
        )
        return commands.range_of_reply(await execute_cluster_wide(self._calls, command, self._name), self._codec)

    def index(self, name: str) -> Index:
        """Return the secondary index `name`. Call its `create` once, and then `query` it."""
        return Index(self._calls, self._name, name, self._codec)

    async def indexes(self) -> list[dict[str, Any]]:
        """Return the `Index.status` of each of the bucket's indexes."""
        return await ask_indexes(self._calls, "LIST", self._name)

    async def feed(self, on: bool = True) -> None:
        """Turn the bucket's change feed on or off. Safe to repeat. Returns when `changes` can be called."""
        await set_feed(self._calls, self._name, on)

    def changes(self, cursor: str | None = None, follow: bool = False, partial: bool = False) -> Changes:
        """Iterate over the keys that have changed since `cursor`, each with its present state, at least once.

        Without a cursor, all keys come first; with "now", none do. The iteration ends when it has caught up, unless it
        is to `follow` the feed. Continue later from its `cursor` attribute. Raises `CallerError` if that is too old.
        With `partial`, it goes on while too few replicas answer, and sets its attribute `incomplete`.
        """
        return Changes(self._calls, self._name, self._codec, cursor or "", follow, partial)

    def counter(self, key: Key) -> Counter:
        """Return the counter under `key`. Concurrent increments all count."""
        return Counter(self._calls, self._name, key)

    def map(self, key: Key, codec: Codec | None = None) -> Map:
        """Return the map of fields and values under `key`, which Redis calls a hash."""
        return Map(self._calls, self._name, key, codec or self._codec)

    def set(self, key: Key, *mistaken: object, **options: object) -> Set:
        """Return the set under `key`."""
        if mistaken or options:
            raise TypeError("set(key) returns the set under a key. To store a value, call put(key, value)")
        return Set(self._calls, self._name, key)

    def sorted_set(self, key: Key) -> SortedSet:
        """Return the sorted set under `key`, whose members each have a score."""
        return SortedSet(self._calls, self._name, key)

    def lock(self, name: Key, ttl: Seconds = 10, timeout: float | timedelta = 10) -> Lock:
        """Return a lock on the key `name`.

        The lock expires after `ttl` seconds. Acquiring it waits up to `timeout` seconds for another holder, or not at
        all with 0.
        """
        return Lock(Bucket(self._calls, self._name, None), self._calls.sleep, name, ttl, timeout)

    async def properties(self) -> dict[str, Any]:
        """Return the bucket's properties, such as n, r, w, conflicts, ttl and durability."""
        return await document(self._calls, commands.bucket_command(self._name, {}))

    async def configure(self, /, **changes: Any) -> dict[str, Any]:
        """Change properties, such as `n=3, r=2, w=2, conflicts="lww", ttl=60`, and return all properties.

        `conflicts` is "siblings", "lww" or "none". A property that is None follows the cluster's defaults again.

        A change of `conflicts` raises `CallerError` if a key has siblings. Merge them, or pass `drop_siblings=True` to
        keep only the latest sibling of each key.

        The call waits until the change applies, which takes longer in a large bucket. After ten minutes, or if the
        change has to wait for a node that is down, the result has the pending values in its field "becomes". Raises
        `Unavailable` if the change is aborted.

        Only admins may change properties. For the bucket's other users, the call succeeds if they have these values.
        A call that repeats earlier ones succeeds even without a majority.
        """
        command = commands.bucket_command(self._name, changes)
        command.verb = "configure()"
        try:
            found = await document(self._calls, command)
        except Forbidden:
            found = await self.properties()
            if not _has_properties(found, changes):
                raise
            return {"bucket": commands.key_text(self._name)} | found
        wanted = found.get("becomes")
        if not wanted or changes.keys().isdisjoint(_GRADUAL_PROPERTIES):
            return found
        name = {"bucket": found["bucket"]} if "bucket" in found else {}
        for poll in range(_CHANGE_POLLS_MAX):
            # Stop waiting if a member is down: the change waits for that member to return. A change of `conflicts` is
            # aborted instead, which is detected below.
            if (
                "conflicts" not in wanted
                and poll % _POLLS_PER_STATUS_CHECK == 0
                and None in await self._fetch_ring_versions()
            ):
                break
            await self._calls.sleep(_CHANGE_POLL_S)
            found = name | await self.properties()
            if found.get("becomes") != wanted and wanted.items() <= (_OMITTED_PROPERTY_DEFAULTS | found).items():
                await self._wait_for_other_nodes()
                break
            if "becomes" not in found:
                transfers = await document(self._calls, commands.read_command("KV.TRANSFERS"))
                if "abort_reason" in transfers:
                    raise CallerError(transfers["abort_reason"])
                raise Unavailable(
                    "the change was aborted by an operator, or because a member is down. Check `quorate status`, and "
                    "try again"
                )
        return found

    async def _wait_for_other_nodes(self) -> None:
        """Wait briefly until all reachable nodes use the same ring, since they do not adopt it simultaneously."""
        for _ in range(_RING_POLLS_MAX):
            await self._calls.sleep(_CHANGE_POLL_S)
            if len(await self._fetch_ring_versions() - {None}) <= 1:
                return

    async def _fetch_ring_versions(self) -> frozenset[int | None]:
        """Return the ring versions that the nodes use. The set includes None if a node does not answer."""
        try:
            members = (await document(self._calls, commands.read_command("KV.STATUS")))["members"]
        except QuorateError:
            return frozenset()
        return frozenset(member["report"].get("ring_version") for member in members)

    def stream(self, key: Key) -> Stream[Written]:
        """Return the stream under `key`. The bucket must have `conflicts=none`."""
        return Stream(self._calls, self._name, key, self._codec)

    # This comes last, because it hides the built-in `list` from the annotations below it.
    def list(self, key: Key) -> List[Written]:
        """Return the list under `key`, which serves as a queue. The bucket must have `conflicts=none`."""
        return List(self._calls, self._name, key, self._codec)


type TypedBucket[Written = Any] = Bucket[Written, Written | None]
"""A type annotation for typed buckets: `db.bucket(name, type=Cart)` returns a `TypedBucket[Cart]`."""


def _has_properties(found: dict[str, Any], changes: dict[str, Any]) -> bool:
    """True if a bucket with the properties `found` already has all values in `changes`, and is not being changed."""
    if "becomes" in found or None in changes.values():
        return False
    changes = {name: value for name, value in changes.items() if name != DROP_SIBLINGS}
    wanted = EMPTY_SETTINGS.changed({name: str(commands.whole_seconds(value)) for name, value in changes.items()})
    present = _OMITTED_PROPERTY_DEFAULTS | {"read_only": False} | found
    if found.get("every_region"):
        present["w"] = "each"
    return all(getattr(wanted, name) == present.get(name) for name in changes)


def _check_key_list[KeyT: Key](keys: Iterable[KeyT], verb: str) -> Iterable[KeyT]:
    if isinstance(keys, str | bytes):
        raise CallerError(f"{verb}_many takes a list of keys; for one key, use {verb}")
    return keys


class Connecting:
    """The result of `connect`. Await it to get a `Client`, or enter it with `async with`."""

    def __init__(self, make_calls: Callable[[], AsyncCalls]) -> None:
        self._make_calls = make_calls
        self._client: Client | None = None

    def __await__(self) -> Generator[Any, None, Client]:
        return self._connect().__await__()

    async def __aenter__(self) -> Client:
        self._client = await self._connect()
        return self._client

    async def __aexit__(self, *_: object) -> None:
        if self._client is not None:
            await self._client.close()

    async def _connect(self) -> Client:
        calls = self._make_calls()
        await calls.start()
        return Client(calls)


def connect(
    seeds: str | Sequence[str] | None = SEEDS_DEFAULT,
    password: str | None = None,
    timeout_ms: float = TIMEOUT_DEFAULT_MS,
    ssl: SSLContext | str | PathLike[str] | bool | None = None,
    user: str | None = None,
    region: str | None = None,
    *,
    direct: bool = False,
    client_name: str | None = None,
    tracing: Any = False,
    trace_keys: bool = False,
) -> Connecting:
    """Connect to a cluster through `seeds` ("host:port,host:port"), of which at least one must answer.

    `seeds` can be a URL: "quorate://user:password@h1,h2:7401". Without `seeds`, the client reads the variables of the
    command line: QUORATE_NODE (by default 127.0.0.1:7401), QUORATE_USER, QUORATE_PASSWORD, QUORATE_TLS, QUORATE_CA and
    QUORATE_CERTIFICATE. With `direct`, it uses only the nodes in `seeds`, which forward what they do not store.

    `timeout_ms` limits each call with its retries. Unless you set it, it grows for large values and slow nodes.

    `user` defaults to the user `default`. In a cluster with several regions, `region` chooses the nodes to use, and
    defaults to the nearest.

    With `ssl=True` or "quorates://host:port", the client uses TLS, and trusts this machine's CAs. For another CA, pass
    its file: `ssl="ca.pem"`. For a client certificate, pass an `ssl.SSLContext`, which the client uses unchanged.

    `client_name` identifies the program in `quorate top`, `CLIENT LIST` and the slow log. It may have 64 printable
    ASCII characters, and no spaces.

    With `tracing=True`, or a `TracerProvider`, each request makes an OpenTelemetry span. Spans contain no values, and
    keys only with `trace_keys`.

    Raises `CallerError` for malformed seeds or a wrong password, and `Unavailable` if no seed answers in time.
    """
    from quorate.client.calls.asynchronous import AsyncCalls  # noqa: PLC0415 - the synchronous client needs no asyncio

    addresses, login, tls = connection_options(seeds, user, password, ssl)
    # Hide the password, because test runners and error trackers show the local variables of a traceback.
    del seeds, password
    make_calls = partial(
        AsyncCalls, addresses, login, given_timeout(timeout_ms), tls, region, bool(direct), client_name
    )
    return Connecting(lambda: traced(make_calls(), tracing, trace_keys))
