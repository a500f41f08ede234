"""The asynchronous client: `quorate.aio.connect`.

`synchronous` is generated from this module: run `make client` after a change.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Sequence
from functools import partial
from ssl import SSLContext
from time import monotonic
from typing import Any, TypeVar, overload

from quorate.base.errors import CallerError, ConditionNotMet, OutcomeUnknown, Overloaded, QuorateError, Unavailable
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client.asynchronous_collections import Counter, Lifetime, Map, Set, SortedSet
from quorate.client.asynchronous_feeds import Changes, set_feed
from quorate.client.asynchronous_indexes import Index, ask_indexes
from quorate.client.asynchronous_locks import Lock
from quorate.client.asynchronous_transactions import Function, run_transaction
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.connections.credentials import credentials
from quorate.client.connections.tls import without_scheme
from quorate.client.policy.leases import Lease
from quorate.client.policy.pauses import CONTENDED_REQUEST_MS, UpdateTime
from quorate.client.values import Codec, Got, always_outrun, got_of_reply, merged_value, not_met
from quorate.client.wire import commands
from quorate.client.wire.commands import Context, Key
from quorate.client.wire.protocol import Command, Safety
from quorate.dynamo.ring.ring import Ring

T = TypeVar("T")

_CONVERSION_POLL_S = 0.1
_CONVERSION_POLLS_MAX = 6_000


class Client:
    """A client of a cluster. Made by `connect`."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Idempotent. Calls that are under way end as if their connections were lost."""
        await self._calls.close()

    def bucket(self, name: str | bytes, codec: Codec | None = None) -> Bucket:
        """The bucket of that name, which need not exist; `codec` writes and reads its values unless a call gives one.

        Raises `CallerError` if it cannot be a bucket's name.
        """
        return Bucket(self._calls, commands.bucket_of(name), codec)

    async def transaction(self, function: Function[T], timeout_ms: float | None = None) -> T:
        """Run `function(tx)` as one transaction on any keys of `conflicts=none` buckets, and return its result.

        The function reads and writes through `tx.bucket(name)`. Its writes take effect together when it returns, and
        not at all if it raises. If a key that it has read changes before then, its result or exception is discarded and
        it runs again, so it should have no other effects.

        Nothing was written after `CallerError`, `Unavailable`, or `ConditionNotMet`, which means that other clients
        were faster for `timeout_ms` (by default a minute). After `OutcomeUnknown`, either all writes take effect or
        none: read the keys to find out.
        """
        return await run_transaction(self._calls, function, timeout_ms)

    async def status(self) -> dict[str, Any]:
        """The cluster as one node sees it, with every reachable node's report about itself."""
        return await _document(self._calls, commands.status_command())

    async def ring(self) -> Ring:
        """The ring, asked for now: who owns which partition, as readers see it."""
        command = commands.ring_command(None)
        reply = await self._calls.execute(command, b"", commands.patient_ms(self._calls.timeout_ms))
        return commands.ring_of_reply(reply)[0]

    async def where(self, bucket: str | bytes, key: Key) -> dict[str, Any]:
        """Slot, partition and preference list of a key, and what each replica holds right now."""
        return await _document(self._calls, commands.where_command(commands.bucket_of(bucket), key))

    async def buckets(self) -> dict[str, Any]:
        """The buckets whose properties were set, with their properties."""
        return await _document(self._calls, commands.buckets_command())


class Bucket:
    """Keys and values under one set of properties. Made by `Client.bucket`.

    Every call raises `CallerError` for wrong arguments, `Unavailable` (`Overloaded`) when it was certainly not done,
    and, if it writes, `OutcomeUnknown` when it may have been done: its `retry()` repeats the write safely. `timeout_ms`
    limits a call with all its retries.
    """

    __slots__ = ("_calls", "_codec", "_name")

    def __init__(self, calls: AsyncCalls, name: bytes, codec: Codec | None) -> None:
        self._calls = calls
        self._name = name
        self._codec = codec

    async def put(
        self,
        key: Key,
        value: Any,
        context: Context | None = None,
        w: int | None = None,
        ttl: int | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
        *,
        if_absent: bool = False,
        if_present: bool = False,
        if_context: Context | None = None,
    ) -> str:
        """Store `value`; gives the context that covers it.

        It replaces the value that is there; with a `context`, from a get or a put of this key, only what that has
        seen; with the empty one nothing, so the value is one more sibling. `w`: replicas that must have it; `ttl`:
        seconds until it expires, 0 for ever (both as the bucket says by default); `strict`: no replicas but the key's
        own count.

        In a `conflicts=none` bucket, a put can have a condition. `if_absent` and `if_present`: the key holds nothing,
        or something. `if_context`: nothing was written since the get or put that gave this context. There, `context`
        means the same, since no sibling could keep what you have not seen. If the condition is not met, nothing is
        stored, and `ConditionNotMet` is raised. Its `got` is what the key holds instead. Other buckets refuse these
        conditions with a `CallerError`.
        """
        command = commands.put_command(
            self._name,
            key,
            value,
            commands.operation_id(),
            context,
            w,
            ttl,
            content_type,
            codec or self._codec,
            strict,
            commands.condition_of(context, if_absent, if_present, if_context),
        )
        return await self._write(command, codec or self._codec, timeout_ms)

    async def get(
        self, key: Key, r: int | None = None, codec: Codec | None = None, timeout_ms: float | None = None
    ) -> Got:
        """What is stored: falsy when absent. `r`: replicas that must answer (as the bucket says by default)."""
        command = commands.get_command(self._name, key, r)
        return got_of_reply(await self._calls.execute(command, self._name, timeout_ms), codec or self._codec)

    async def delete(
        self,
        key: Key,
        context: Context | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
        *,
        if_context: Context | None = None,
    ) -> str:
        """Delete what is there, or with a `context` what that has seen; gives the context that covers the deletion.

        `w`, `strict` and `if_context` as for `put`.
        """
        condition = commands.condition_of(context, False, False, if_context)
        command = commands.delete_command(self._name, key, commands.operation_id(), context, w, strict, condition)
        return await self._write(command, self._codec, timeout_ms)

    async def _write(self, command: Command, codec: Codec | None, timeout_ms: float | None) -> str:
        """Do a put or delete; gives the new context."""
        try:
            reply: bytes | list[Any] = await self._calls.execute(command, self._name, timeout_ms)
        except OutcomeUnknown as error:
            error.repeat = partial(self._write, command, codec)
            raise
        if isinstance(reply, list):
            raise not_met(command.verb, reply, codec)
        return reply.decode("ascii", "replace")

    async def update(
        self,
        key: Key,
        change: Callable[[Any], Any],
        merge: Callable[[Any, Any], Any] | None = None,
        ttl: int | None = None,
        timeout_ms: float | None = None,
        *,
        attempts: int = commands.UPDATE_ATTEMPTS_DEFAULT,
    ) -> Any:
        """Read, merge siblings, apply `change`, write with the context; gives the value written.

        `change` gets None when the key is absent, and returns the new value. Siblings are folded by `merge(a, b)`;
        without it they raise `SiblingsError`. `ttl` is the new value's lifetime, as for `put`: the old one's is not
        taken over. After `OutcomeUnknown`, call its `retry()`: another `update` might change the value twice.

        In a `conflicts=none` bucket this is atomic. If another client writes between the read and the write, `change`
        is called again with the new value, so it should do nothing else. If others are faster for `timeout_ms` (by
        default a minute), `ConditionNotMet` is raised, and nothing is written.

        In other buckets this is no lock: of two updates at once both are kept, as siblings, and the next one merges
        them. In a last-write-wins bucket one of them is lost.

        The client retries within `timeout_ms`, which counts as three `attempts`. If the update was certainly not done
        by then (`Unavailable`), each further attempt reads again and has its own `timeout_ms`.
        """
        for _ in range(commands.update_restarts(attempts)):
            try:
                return await self._update(key, change, merge, ttl, timeout_ms)
            except Unavailable as error:
                if isinstance(error, Overloaded):
                    await asyncio.sleep(error.retry_after_ms / 1000)
        return await self._update(key, change, merge, ttl, timeout_ms)

    async def _update(
        self,
        key: Key,
        change: Callable[[Any], Any],
        merge: Callable[[Any, Any], Any] | None,
        ttl: int | None,
        timeout_ms: float | None,
    ) -> Any:
        total_ms = self._calls.timeout_ms if timeout_ms is None else timeout_ms
        time = UpdateTime(monotonic() * 1000, commands.check_timeout(total_ms), timeout_ms is None)
        with time.on_key(commands.name_of(self._name, key)):
            while True:
                command = commands.get_command(self._name, key, None)
                try:
                    reply = await self._calls.execute(command, self._name, time.left_ms(monotonic() * 1000))
                except Unavailable:
                    if time.blames_crowd(monotonic() * 1000):
                        continue
                    raise
                got = got_of_reply(reply, self._codec)
                time.waited(command.waited_ms)
                value = commands.changed(change(merged_value(got, merge)))
                try:
                    await self._replace(key, value, got.context, ttl, time)
                    return value
                except ConditionNotMet as error:
                    pause_ms = time.pause_ms(monotonic() * 1000, error.got.context)
                    if not pause_ms:
                        raise always_outrun(error) from None
                    await asyncio.sleep(pause_ms / 1000)
                except Unavailable:
                    if not time.blames_crowd(monotonic() * 1000):
                        raise

    async def _replace(self, key: Key, value: Any, context: str, ttl: int | None, time: UpdateTime) -> None:
        """The write of an update. If it has timed out behind other writes of the key, it is repeated with more time."""
        timeout_ms = time.left_ms(monotonic() * 1000)
        try:
            await self.put(key, value, context, ttl=ttl, timeout_ms=timeout_ms)
        except OutcomeUnknown as error:
            if not (time.blames_crowd(monotonic() * 1000) or (time.renews and await self._has_changed(key, context))):
                raise
            await error.retry(max(timeout_ms, CONTENDED_REQUEST_MS))

    async def _has_changed(self, key: Key, context: str) -> bool:
        try:
            return (await self.get(key)).context != context
        except QuorateError:
            return False

    async def expire(self, key: Key, seconds: int | None, timeout_ms: float | None = None) -> None:
        """Let what the key holds, of whatever type, expire in so many seconds; 0 or None: never.

        It does nothing if there is no such key: to a counter, map or set, add something first.
        """
        await Lifetime(self._calls, self._name, key).change(seconds, timeout_ms)

    async def ttl(self, key: Key, timeout_ms: float | None = None) -> int | None:
        """Seconds until what the key holds expires; 0: never; None: there is no such key."""
        return await Lifetime(self._calls, self._name, key).left(timeout_ms)

    async def keys(self, prefix: Key = "", limit: int | None = None) -> AsyncIterator[str]:
        """The keys that start with `prefix`, at most `limit`, page by page. Bytes that are not UTF-8 are escaped."""
        cursor = ""
        while True:
            page, cursor = await self.keys_page(prefix, commands.page_size(limit), cursor)
            for key in page if limit is None else page[:limit]:
                yield key
            if limit is not None:
                limit -= len(page)
            if not cursor or (limit is not None and limit <= 0):
                return

    async def keys_page(self, prefix: Key = "", limit: int = 100, cursor: str = "") -> tuple[list[str], str]:
        """(keys, where the next page begins). An empty cursor: this was the last page; no other sign is, since a page
        may be short or empty where keys were deleted."""
        command = commands.keys_command(self._name, prefix, commands.page_size(limit), cursor)
        reply = await self._calls.execute(command, self._name, commands.patient_ms(self._calls.timeout_ms))
        return commands.page_of_reply(reply)

    async def range(
        self, prefix: Key, start: Key = "", stop: Key = "", limit: int | None = None, reverse: bool = False
    ) -> AsyncIterator[tuple[str, Got]]:
        """Keys that share a tag, in order, with what they hold. `prefix` contains the tag: "{alice}".

        `start` and `stop` are what follows the prefix: the range begins at `start` and ends before `stop`. `reverse`:
        the last key first. At most `limit` keys, which are read page by page.
        """
        cursor = ""
        while True:
            size = commands.page_size(limit)
            page, cursor = await self.range_page(prefix, start, stop, size, reverse, cursor)
            for entry in page if limit is None else page[:limit]:
                yield entry
            if limit is not None:
                limit -= len(page)
            if not cursor or (limit is not None and limit <= 0):
                return

    async def range_page(
        self,
        prefix: Key,
        start: Key = "",
        stop: Key = "",
        limit: int = 100,
        reverse: bool = False,
        cursor: str = "",
    ) -> tuple[list[tuple[str, Got]], str]:
        """(a page of a range, where the next one begins). An empty cursor: this was the last page."""
        size = commands.page_size(limit)
        command = commands.range_command(self._name, prefix, start, stop, size, reverse, cursor)
        reply = await self._calls.execute(command, self._name, commands.patient_ms(self._calls.timeout_ms))
        return commands.range_of_reply(reply, self._codec)

    def index(self, name: str) -> Index:
        """The secondary index of that name: `create` it once, and then `query` it."""
        return Index(self._calls, self._name, name, self._codec)

    async def indexes(self) -> list[dict[str, Any]]:
        """The `Index.status` of each of the bucket's indexes."""
        return await ask_indexes(self._calls, "LIST", self._name)

    async def feed(self, on: bool = True) -> None:
        """Turn the bucket's change feed on or off. Safe to repeat. Returns when `changes` can be called."""
        await set_feed(self._calls, self._name, on)

    def changes(self, cursor: str | None = None, follow: bool = False) -> Changes:
        """Iterate over the keys that have changed since `cursor`, each with its present state, at least once.

        Without a cursor, all keys come first; with "now", none do. The iteration ends when it has caught up, unless it
        is to `follow` the feed. Continue later from its `cursor` attribute. Raises `CallerError` if that is too old.
        """
        return Changes(self._calls, self._name, self._codec, cursor or "", follow)

    def counter(self, key: Key) -> Counter:
        """The number under a key. Concurrent increments all count."""
        return Counter(self._calls, self._name, key)

    def map(self, key: Key, codec: Codec | None = None) -> Map:
        """The fields and values under a key: what Redis calls a hash."""
        return Map(self._calls, self._name, key, codec or self._codec)

    @overload
    def set(self, key: Key) -> Set: ...

    @overload
    def set(self, key: None = None, **changes: Any) -> Coroutine[Any, Any, dict[str, Any]]: ...

    def set(self, key: Key | None = None, **changes: Any) -> Set | Coroutine[Any, Any, dict[str, Any]]:
        """The members under a key. Without a key, `set(ttl=60)` is the earlier name of `configure(ttl=60)`."""
        if key is None:
            return self.configure(**changes)
        if changes:
            raise CallerError("set takes a key or properties of the bucket, not both; change properties with configure")
        return Set(self._calls, self._name, key)

    def sorted_set(self, key: Key) -> SortedSet:
        """The members and scores under a key."""
        return SortedSet(self._calls, self._name, key)

    def lock(self, name: Key, ttl: int = 10, timeout: float = 10) -> Lock:
        """A lock on `name`, which is a key of this bucket; it must be a `conflicts=none` bucket.

        `ttl`: seconds until it expires. `timeout`: how many seconds to wait for other holders; 0: not at all.
        """
        return Lock(Bucket(self._calls, self._name, None), Lease(name, ttl, timeout))

    async def properties(self) -> dict[str, Any]:
        """What the bucket declares: n, r, w, conflicts, ttl, durability."""
        return await _document(self._calls, commands.bucket_command(self._name, {}))

    async def configure(self, **changes: Any) -> dict[str, Any]:
        """Change properties (`n=3, r=2, w=2, conflicts="lww", ttl=60, durability="fsync"`); gives them all.

        `conflicts` is "siblings", "lww" or "none". A property that is None follows the cluster's defaults again.

        A change of `conflicts` takes longer in a large bucket. The call waits until it is in force, for up to ten
        minutes; after that the result has "becomes". Raises `Unavailable` if the change is taken back.
        """
        found = await _document(self._calls, commands.bucket_command(self._name, changes))
        wanted = found.get("becomes", {}).get("conflicts") if "conflicts" in changes else None
        for _ in range(_CONVERSION_POLLS_MAX if wanted else 0):
            await asyncio.sleep(_CONVERSION_POLL_S)
            found = await self.properties()
            if found["conflicts"] == wanted:
                await asyncio.sleep(_CONVERSION_POLL_S)  # The other nodes switch a moment later.
                break
            if "becomes" not in found:
                raise Unavailable("the change of conflicts was taken back, by an operator or because a member is down")
        return found


async def _document(calls: AsyncCalls, command: Command) -> dict[str, Any]:
    timeout_ms = commands.patient_ms(calls.timeout_ms)
    if command.safety is Safety.ONCE:
        # An attempt gets half of the call's time, and a change that is not answered cannot be sent again.
        timeout_ms = max(timeout_ms, 2 * commands.CLUSTER_TIMEOUT_MIN_MS)
    reply = await calls.execute(command, b"", timeout_ms)
    return commands.object_of_reply(command, reply)


class Connecting:
    """What `connect` gives: await it for a `Client`, or enter it with `async with`."""

    def __init__(
        self, seeds: Sequence[str], password: str | None, timeout_ms: float, tls: SSLContext | None, region: str | None
    ) -> None:
        self._arguments = (seeds, password, timeout_ms, tls, region)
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
        calls = AsyncCalls(*self._arguments)
        await calls.start()
        return Client(calls)


def connect(
    seeds: str | Sequence[str] = "127.0.0.1:7401",
    password: str | None = None,
    timeout_ms: float = REQUEST_TIMEOUT_DEFAULT_MS,
    ssl: SSLContext | bool | None = None,
    user: str | None = None,
    region: str | None = None,
) -> Connecting:
    """Connect to the cluster that the seeds ("host:port,host:port") belong to; one of them has to answer.

    `user`: whose password it is, if not that of the user `default`. `region`: whose nodes to use, if the cluster has
    several regions; by default the nearest.

    With `ssl=True`, or "quorates://host:port", the client uses TLS, and accepts certificates that a CA of this machine
    has issued for the addresses of the nodes. For another CA, pass `ssl.create_default_context(cafile="ca.pem")`.
    Raises `CallerError` for malformed seeds or a wrong password, `Unavailable` if no seed answers in time.
    """
    addresses, tls = without_scheme(seeds, ssl)
    login = credentials(user, password)
    return Connecting(commands.seed_addresses(addresses), login, commands.check_timeout(timeout_ms), tls, region)
