"""Secondary indexes and change feeds of the asynchronous client."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from time import monotonic
from types import EllipsisType
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from quorate.base.errors import CallerError, Forbidden, PeerError, QuorateError, Unavailable
from quorate.base.numbers import number_of
from quorate.client.calls import Calls, document, execute_cluster_wide
from quorate.client.fields.model_fields import ABSENT, value_at
from quorate.client.index_checks import nothing_indexed_warning
from quorate.client.log import log_warning
from quorate.client.options import NotGiven
from quorate.client.typed import TypedCodec, index_type_of, typed_codec_in
from quorate.client.values import Codec, Got, got_of_reply
from quorate.client.wire.commands import (
    entry_of,
    get_command,
    key_text,
    keys_command,
    listing_command,
    page_of_reply,
    page_size,
    read_command,
)
from quorate.client.wire.protocol import Command
from quorate.interface.feeds import POLL_MS, DuplicateFilter

type Page[T] = tuple[list[T], str]
"""One page of a listing: its entries, and the cursor of the next page."""
Value = str | bytes | int | float | Decimal | datetime | date | time | UUID | Enum
"""The types of value with which a query can compare an indexed field."""
_TYPE_DEFAULT: Final = NotGiven("text")
_BASE64: Final = re.compile(rb"([\w+/-]{2}[\w+/=-]{2})*")
_CALLS_BY_ACTION: Final = {"CREATE": "Index.create()", "DROP": "Index.drop()", "ON": "feed()", "OFF": "feed(False)"}
"""What errors call each change of an index or feed."""
_POLL_S: Final = 0.1
_SAMPLE_KEYS: Final = 100
_LIST_SAMPLE_KEYS: Final = 10
_LONG_POLL_MS: Final = 2_000
_CHANGES_PER_PAGE: Final = 500


class Index:
    """Finds keys by a field of their JSON value or hash. Made by `Bucket.index`."""

    def __init__(self, calls: Calls, bucket: bytes, name: str, codec: Codec | None) -> None:
        self._calls = calls
        self._bucket = bucket
        self._name = name
        self._codec = codec
        self.incomplete = False
        """True if too few replicas have answered for some page of the latest `partial` query."""

    def __repr__(self) -> str:
        return f"<Index {self._name!r} of bucket {key_text(self._bucket)!r}>"

    async def create(
        self, field: str | None = None, type: str = _TYPE_DEFAULT, wait: float | timedelta = 600
    ) -> dict[str, Any]:
        """Index `field`, by default the one with the index's name. Only admins may create an index, but the bucket's
        users may repeat the call.

        `type` is "text", "number" or "time". In a typed bucket, a new index on an `int`, `float` or `Decimal`
        defaults to "number", and one on a `datetime` to "time". There, `field` may be the Python name or an alias:
        the index gets the stored name. A field that is not always stored, such as a computed one, is refused.

        Waits up to `wait` seconds until the existing keys are indexed, and returns the `status` at that time. It does
        not wait while too many nodes are down for queries. It logs a warning if an index without a `type` finds none of
        the bucket's keys.
        """
        ends = monotonic() + (wait.total_seconds() if isinstance(wait, timedelta) else wait)
        field = self._name if field is None else field
        if isinstance(field, str) and (typed := typed_codec_in(self._codec)) is not None:
            field = await self._find_stored_name(typed, field)
        if type is _TYPE_DEFAULT and (implied := index_type_of(self._codec, str(field))) != type:
            try:
                status = await self._declare(field, implied)
            except CallerError:  # A text index exists already, or the cluster has no time indexes yet.
                status = await self._declare(field, type)
        else:
            status = await self._declare(field, type)
        self._calls.indexed_fields.pop(self._bucket, None)
        while status["state"] != "ready" and monotonic() < ends:
            await self._calls.sleep(_POLL_S)
            state = await _run_admin_command(self._calls, "KV.INDEX", "LIST", self._bucket)
            status = self._find_own_index(state.get("indexes", []))
            if state.get(
                "stalled"
            ):  # Unlike a listing, a repeated creation reports what the reachable nodes have built.
                return await self._declare(field, status["type"])
        if type is _TYPE_DEFAULT and status["type"] == "text" and status["state"] == "ready":
            await self._warn_if_nothing_is_indexed(status["field"])
        return status

    async def _warn_if_nothing_is_indexed(self, field: str) -> None:
        with suppress(QuorateError):  # The index has been created.
            if await self._keys_unless_any_is_indexed(1):
                log_warning(nothing_indexed_warning(self._name, field))

    async def _keys_unless_any_is_indexed(self, limit: int) -> list[str]:
        """Return up to `limit` of the bucket's keys if the index is empty, and otherwise none."""
        first = listing_command("KV.QUERY", [self._bucket, _encode_query_value(self._name), b"TEXT"], 1, "")
        if any(page_of_reply(await self._calls.execute(first, self._bucket, None))):
            return []
        command = keys_command(self._bucket, "", limit, "")
        return page_of_reply(await self._calls.execute(command, self._bucket, None))[0]

    async def _warn_if_field_holds_objects(self) -> None:
        """Explain an empty result. An empty index alone is no mistake, because its field may be optional."""
        check = self._bucket, self._name
        if not self._calls.index_checks.count_occasion(check):
            return
        with suppress(QuorateError):  # The query has been answered.
            if keys := await self._keys_unless_any_is_indexed(_LIST_SAMPLE_KEYS):
                field, documents = (await self.status())["field"], await self._read_documents(keys)
                if any(_holds_objects(value_at(one, tuple(field.split(".")))) for one in documents):
                    self._calls.index_checks.end(check)
                    log_warning(nothing_indexed_warning(self._name, field))

    async def _find_stored_name(self, typed: TypedCodec, path: str) -> str:
        """Return the spelling of the field `path` that this index has already, or else the bucket's values have."""
        field = typed.find_field(path)
        if len(field.spellings) == 1 and not field.obstacle and not field.unindexable:
            return field.spellings[0]
        indexed = {index["name"]: str(index["field"]) for index in await self._run_index_command("LIST")}
        if indexed.get(self._name) in field.spellings:
            return indexed[self._name]
        obstacle = field.obstacle
        sample = [] if obstacle else await self._sample_documents()
        used = [
            spelling
            for spelling in field.spellings
            if any(value_at(document, tuple(spelling.split("."))) is not ABSENT for document in sample)
        ]
        if len(used) > 1:
            obstacle = f"it is stored both as `{used[0]}` and as `{used[1]}`"
        for place in field.unindexable:
            if any(value_at(document, place) is not ABSENT for document in sample):
                obstacle = f"some have it at {list(place)}"
        if obstacle:
            raise CallerError(
                f"an index on `{path}` would miss values, because {obstacle}. Store the field in every value under one "
                "name, or create the index through a bucket without a type"
            )
        return (used or field.spellings)[0]

    async def _sample_documents(self) -> list[Any]:
        """Return the JSON values of the bucket's first keys."""

        async def read_page(limit: int, cursor: str) -> Page[str]:
            command = keys_command(self._bucket, "", limit, cursor)
            return page_of_reply(await execute_cluster_wide(self._calls, command, self._bucket))

        return await self._read_documents([key async for key in paged(read_page, _SAMPLE_KEYS)])

    async def _read_documents(self, keys: list[str]) -> list[Any]:
        reads = [get_command(self._bucket, key, None) for key in keys]
        documents = []
        for reply in await self._calls.execute_many(reads, self._bucket, None):
            if isinstance(reply, Unavailable):
                raise reply
            for sibling in got_of_reply(reply, None).siblings if isinstance(reply, list) else ():
                with suppress(ValueError, RecursionError):
                    documents.append(json.loads(sibling.data))
        return documents

    async def _declare(self, field: str, kind: str) -> dict[str, Any]:
        try:
            return self._find_own_index(await self._run_index_command("CREATE", self._name, field, kind))
        except Forbidden:
            for index in await self._run_index_command("LIST"):
                if (index["name"], index["field"], index["type"]) == (self._name, field, kind.lower()):
                    return index
            raise

    async def drop(self) -> None:
        """Remove the index, if it exists. The keys stay."""
        await self._run_index_command("DROP", self._name)
        self._calls.indexed_fields.pop(self._bucket, None)

    async def status(self) -> dict[str, Any]:
        """The index's name, field, type, state ("building" or "ready") and progress (0 to 1)."""
        return self._find_own_index(await self._run_index_command("LIST"))

    def query(
        self,
        value: Value | EllipsisType | None = ...,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int | None = None,
        reverse: bool = False,
        partial: bool = False,
        local: bool = False,
    ) -> AsyncIterator[tuple[str, Got]]:
        """The keys whose field equals `value`, or is in `start` <= field < `stop`, with what they hold.

        They are ordered by the field, then by key. `start` is the lower bound, also with `reverse`. At most `limit`
        keys, which are read page by page.
        With `partial`, too few replicas are no error: keys may then be missing or outdated, and `incomplete` is set.
        `local` works as in `Bucket.get`.

        `query()` returns all indexed keys. `query(None)` raises `CallerError`, because nulls are not indexed. A
        `datetime` needs a time index, and counts as UTC if it has no time zone. If a text index would miss
        or misorder numbers, the query raises `CallerError`: to compare text, pass strings, or `start=""` for all keys.
        A warning is logged if a query finds nothing because the field holds objects. A list is indexed under each
        of its elements.
        """
        return paged(
            functools.partial(self.page, value, start=start, stop=stop, reverse=reverse, partial=partial, local=local),
            limit,
        )

    async def page(
        self,
        value: Value | EllipsisType | None = ...,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int = 100,
        reverse: bool = False,
        cursor: str = "",
        partial: bool = False,
        local: bool = False,
    ) -> tuple[list[tuple[str, Got]], str]:
        """Return one page of a `query`, and the cursor of the next page. Only an empty cursor marks the last page."""
        if value is None and start is None and stop is None:
            raise CallerError("cannot query for None, because nulls are not indexed. For all keys, pass no value")
        if not cursor and any(isinstance(bound, datetime) for bound in (value, start, stop)):
            await self._require_time_index()
        size = page_size(limit)
        arguments = [self._bucket, _encode_query_value(self._name), b"VALUES"]
        arguments += [b"REV"] * bool(reverse) + [b"PARTIAL"] * bool(partial)
        for name, bound in ((b"EQ", value), (b"FROM", start), (b"TO", stop)):
            arguments += [] if bound is None or bound is ... else [name, _encode_query_value(bound)]
        if option := _meaning_of([bound for bound in (value, start, stop) if bound is not None and bound is not ...]):
            arguments.append(option)
        command = listing_command("KV.QUERY", arguments, size, cursor, local=local)
        reply = await execute_cluster_wide(self._calls, command, self._bucket)
        if reply[1:2] == [[]] and not cursor:
            if isinstance(value, bytes) and not _BASE64.fullmatch(value):
                await self._refuse_base64_field()
            if not (partial or local):  # Those must not wait for unreachable replicas.
                await self._warn_if_field_holds_objects()
        self.incomplete = reply[2:3] == [1] or (self.incomplete and bool(cursor))
        try:
            after, entries, *_ = reply
            page = [entry_of(key, got, self._codec) for key, got, *_ in entries]
            return page, after.decode("ascii")
        except TypeError, ValueError, AttributeError:
            raise PeerError("the node's reply to KV.QUERY does not have the form [cursor, [[key, value] …]]") from None

    async def _require_time_index(self) -> None:
        if (kind := (await self.status())["type"]) != "time":
            raise CallerError(
                f"index '{self._name}' is a {kind} index, which does not order datetimes by time. Drop it, and create "
                'it with type="time"'
            )

    async def _refuse_base64_field(self) -> None:
        # Encoding the value here would break the programs that already pass the result of `b64encode`.
        typed = typed_codec_in(self._codec)
        if typed is not None and typed.stored_form((await self.status())["field"]) == "base64":
            raise CallerError(
                f"the field of index '{self._name}' is stored as base64, so query for the value in base64"
            )

    async def _run_index_command(self, action: str, *arguments: str) -> list[dict[str, Any]]:
        return await ask_indexes(self._calls, action, self._bucket, *arguments)

    def _find_own_index(self, indexes: list[dict[str, Any]]) -> dict[str, Any]:
        for index in indexes:
            if index["name"] == self._name:
                return index
        raise CallerError(f"the bucket has no index '{self._name}'")


async def paged[T](read_page: Callable[..., Coroutine[Any, Any, Page[T]]], limit: int | None) -> AsyncIterator[T]:
    """Yield at most `limit` entries from the pages that `read_page(limit=, cursor=)` returns."""
    cursor = ""
    while True:
        page, cursor = await read_page(limit=page_size(limit), cursor=cursor)
        for entry in page[:limit]:
            yield entry
        if limit is not None:
            limit -= len(page)
        if not cursor or (limit is not None and limit <= 0):
            return


def _holds_objects(field: object) -> bool:
    elements = field if isinstance(field, list) else [field]
    return any(isinstance(one, list | dict) for one in elements)


def _meaning_of(bounds: list[Value]) -> bytes:
    """Return the option that says whether bounds that spell numbers are text or numbers. Others need none."""
    if not bounds or any(number_of(_encode_query_value(bound)) is None for bound in bounds):
        return b""
    return b"TEXT" if all(isinstance(bound, str | bytes) for bound in bounds) else b"NUMBERS"


def _encode_query_value(value: object) -> bytes:
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, datetime):
        value = value.isoformat()
    elif isinstance(value, date | time | UUID):
        value = msgspec.to_builtins(value)
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, str | int | float | Decimal):
        return str(value).encode("utf-8", "surrogateescape")
    if isinstance(value, bytes):
        return value
    raise CallerError(
        f"a query compares with text, bytes, a number, bool, time, UUID or enum; got a {type(value).__name__}"
    )


async def ask_indexes(calls: Calls, action: str, bucket: bytes, *arguments: str) -> list[dict[str, Any]]:
    """Run KV.INDEX, and return the status of each of the bucket's indexes."""
    if not all(isinstance(argument, str) for argument in arguments):
        raise CallerError("an index's name, field and type must be strings")
    return list(
        (await _run_admin_command(calls, "KV.INDEX", action, bucket, *map(_encode_query_value, arguments))).get(
            "indexes", ()
        )
    )


class Change(NamedTuple):
    """A changed key, with what it holds now."""

    key: str
    event: str
    """The kind of change: `set` if the key now holds a value of any type, otherwise `del` or `expired`."""
    got: Got


class Changes:
    """An iterator over the changes of a bucket. Made by `Bucket.changes`."""

    def __init__(
        self, calls: Calls, bucket: bytes, codec: Codec | None, cursor: str, follow: bool, partial: bool
    ) -> None:
        self._calls = calls
        self._bucket = bucket
        self._codec = codec
        self._follow = follow
        self._partial = bool(partial)
        self.incomplete = False
        """True if too few replicas have answered the latest `partial` read."""
        self.cursor = cursor
        """The position to resume from. Store it after handling a change. Resuming may repeat some changes."""

    def __repr__(self) -> str:
        return f"<Changes of bucket {key_text(self._bucket)!r}>"

    async def __aiter__(self) -> AsyncIterator[Change]:
        repeats, waiter = DuplicateFilter(), None
        try:
            while True:
                command = changes_command(self._bucket, self.cursor, self._partial)
                reply = await execute_cluster_wide(self._calls, command, self._bucket)
                changes, cursor, more = self._decode_changes(reply, repeats)
                self.incomplete = reply[3:4] == [1]
                for change in changes:
                    if change is changes[-1]:
                        self.cursor = cursor
                    yield change
                self.cursor = cursor
                if more:
                    continue
                if not self._follow:
                    return
                if changes or not await self._wait_for_change(waiter := waiter or self._calls.with_own_connections()):
                    await self._calls.sleep(POLL_MS / 1000)
        finally:
            if waiter is not None:
                await waiter.close()

    def _decode_changes(self, reply: list[Any], repeats: DuplicateFilter) -> tuple[list[Change], str, bool]:
        """Decode a reply to KV.CHANGES into the changes, the next cursor, and whether more changes are waiting."""
        try:
            cursor, rows, more, *_ = reply
            changes = [
                Change(key_text(key), event.decode(), got_of_reply(got, self._codec, key_text(key)))
                for key, event, got, *_ in unrepeated(rows, repeats)
            ]
            return changes, cursor.decode("ascii"), bool(more)
        except TypeError, ValueError, AttributeError, IndexError:
            raise PeerError(
                "the node's reply to KV.CHANGES does not have the form [cursor, [change …], more]"
            ) from None

    async def _wait_for_change(self, waiter: Calls) -> bool:
        """Long-poll a node until the next change. Returns False if that fails."""
        arguments = [self._bucket, b"WAIT", b"%d" % _LONG_POLL_MS, *[b"PARTIAL"] * self._partial]
        try:
            # Use a long time limit: one attempt gets only an eighth of it (`Router.attempt_ms`), and must outlast the
            # wait.
            await waiter.execute(
                listing_command("KV.CHANGES", arguments, 1, self.cursor), self._bucket, 12 * _LONG_POLL_MS
            )
        except QuorateError:
            return False
        return True


def changes_command(bucket: bytes, cursor: object, partial: bool) -> Command:
    if not isinstance(cursor, str):
        raise CallerError(f"a cursor must be a string; got a {type(cursor).__name__}")
    return listing_command("KV.CHANGES", [bucket, *[b"PARTIAL"] * partial], _CHANGES_PER_PAGE, cursor)


def unrepeated(rows: list[Any], repeats: DuplicateFilter) -> list[Any]:
    """Return the changes in `rows`, without those whose state the reader has already received."""
    return [
        row for row in rows if repeats.is_new(row[0], (row[1] == b"set", row[2][0], *[one[3] for one in row[2][1]]))
    ]


async def set_feed(calls: Calls, bucket: bytes, on: bool) -> None:
    """Turn a bucket's change feed on or off, and wait until a new feed has indexed the existing keys."""
    try:
        state = await _run_admin_command(calls, "KV.FEED", "ON" if on else "OFF", bucket)
    except Forbidden:
        state = await _run_admin_command(calls, "KV.INDEX", "LIST", bucket)
        if (state.get("feed") in ("building", "ready")) != bool(on):
            raise
    while state.get("feed") == "building" and not state.get("stalled"):
        await calls.sleep(POLL_MS / 1000)
        state = await _run_admin_command(calls, "KV.INDEX", "LIST", bucket)


async def _run_admin_command(calls: Calls, verb: str, action: str, *arguments: bytes) -> dict[str, Any]:
    """Run KV.INDEX or KV.FEED, whose every `action` is safe to repeat."""
    command = read_command(verb, action.encode(), *arguments)
    command.verb = _CALLS_BY_ACTION.get(action, verb)
    return await document(calls, command)
