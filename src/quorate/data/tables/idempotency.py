"""Applies an update or a transaction once, whichever nodes receive its retries.

An update such as `ADD` gives another result if it runs twice. So it commits together with an *update record*, which
has its request's id and its reply. All update records of an item are under one key, and each is kept for ten
minutes. The latest few are kept until the item has had no such update for a day, so that a wrong clock cannot remove
them early. A delete of the item erases their replies (`update_records`).

That key has a bounded size, so a busy item evicts records early. A retry that finds no record is then applied if all
its earlier attempts were refused, or if its id is not among the evicted ones. Otherwise its outcome is unknown. The
evicted ids form a chain of *pages*. The newest is with the records, and full ones move to `TOKEN_BUCKET`. A page that
is lost only makes more outcomes unknown.

Rejected: a separate key for each request, which would leave a tombstone for a day. Also rejected: storing the records
inside the item, where a put would erase them.

A transaction commits together with a key in `TOKEN_BUCKET` instead, for its `ClientRequestToken`. A token can be reused
after ten minutes. Its key also holds the id of the request and stays for a day, so a retry of that request is
recognised even if a clock is wrong by hours. A transaction without a token gets one that is derived from its request's
id. That token stops only the retries of the same request.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace
from xxhash import xxh32_digest

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.base.limits import KIB
from quorate.data.keys import Key
from quorate.data.rights import Need, require, require_flush
from quorate.data.session import Failed, Session, raise_if_failure
from quorate.data.tables import writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.expressions.syntax import Action, Call, Constant
from quorate.data.tables.limits import TOKEN_TTL_MS
from quorate.data.tables.storage import decoded, encode, load, privileged_session, put_request, store
from quorate.data.tables.table import bucket_of
from quorate.data.tables.update_records import (
    NO_REPLY,
    RECORD_TTL_MS,
    UPDATE_RECORDS_DECODER,
    Page,
    UpdateRecord,
    UpdateRecords,
    put_update_records,
    update_records_key,
)
from quorate.data.tables.values import SET_TYPES, kind_of
from quorate.data.tables.writes import Write, Written
from quorate.dynamo.requests import GetResult
from quorate.values.requests import PutRequest

RECORDS_BYTES_MAX: Final = 16 * KIB
"""The size limit for all update records of one item. About 350 records with empty replies fit."""
_LATEST_RECORDS_KEPT: Final = 32
REPLY_BYTES_MAX: Final = KIB
"""The largest reply that an update record stores."""
_RECORD_BYTES: Final = 44
"""The size of an update record without its reply."""
PAGE_BYTES: Final = 4 * KIB
"""A page is full with 1,024 evicted ids."""
_PAGES_READ_MAX: Final = 256
_PAGE_TTL_MS: Final = 2 * TOKEN_TTL_MS
_OUTCOME_FORGOTTEN: Final = Failure(
    "unknown", "an earlier attempt may have been done, but too many later writes hide its outcome; read the item"
)
_REPLY_LOST: Final = Failure(
    "unknown", "an earlier attempt was applied, but its reply was erased or too large to store; read the item"
)

Reply = dict[str, Any]


class Attempt(msgspec.Struct):
    request_id: str
    """The id that all attempts at one request share."""
    is_retry: bool
    """True if an earlier attempt may have been applied."""
    has_update_record: bool = False
    """True if the write stores an update record when it commits. `update_once` sets this."""
    is_numbered: bool = True
    """False if the client sends the same headers with each attempt."""
    follows_refusals: Callable[[], Awaitable[bool]] | None = None
    """Asks the cluster whether all earlier attempts were refused. None for a first attempt."""

    @property
    def may_be_retry(self) -> bool:
        """True if a stored record with this request's id is from an earlier attempt."""
        # A proxy may have sent a refused attempt to another node, so a record counts even after refusals.
        return self.is_retry or self.follows_refusals is not None or not self.is_numbered


_PAGE_DECODER: Final = msgspec.json.Decoder(Page)


def are_needed(write: Write) -> bool:
    """True if `write` needs an update record, because running it a second time could change the item again."""
    return not all(map(_is_repeatable, write.actions))


def _is_repeatable(action: Action) -> bool:
    verb, path, operand = action
    if any(isinstance(part, int) for part in path.parts):
        return False  # Running it again could hit another element, because the list may have grown or shrunk.
    if isinstance(operand, Call) and operand.name == "if_not_exists" and operand.operands[0] == path:
        operand = operand.operands[1]
    return operand is None or (isinstance(operand, Constant) and (verb != "ADD" or kind_of(operand.value) in SET_TYPES))


async def update_once(
    session: Session, catalog: Catalog, write: Write, attempt: Attempt, reply_of: Callable[[Written], Reply]
) -> Reply:
    """Apply the update and return its reply. If an earlier attempt has applied it, return that attempt's reply.
    `reply_of` may run several times."""
    guard, attempt.has_update_record = _UpdateOnceGuard(write, attempt, reply_of), True
    await writes.write_guarded(session, catalog, write, guard)
    if guard.outcome is _OUTCOME_FORGOTTEN:
        if attempt.follows_refusals and await attempt.follows_refusals():
            attempt.is_retry = False
        if not attempt.is_retry or await guard.search_pages(privileged_session(session)):
            await writes.write_guarded(session, catalog, write, guard)
    if guard.full_page is not None:
        steps.run(_store_page(Session(session.database), catalog, guard.full_page), lambda _: None)
    return raise_if_failure(guard.outcome)


def _page_key(name: str) -> Key:
    return TOKEN_BUCKET, b"evicted " + name.encode()


async def _store_page(session: Session, catalog: Catalog, page: Page) -> None:
    with suppress(Failed, TableError):
        await catalog.prepare_tokens(session)
        await store(session, _page_key(page.name()), page, _PAGE_TTL_MS)


class _UpdateOnceGuard:
    """Keeps an update from running twice: it looks for the request's update record before the write, and stores one
    with the write. It implements `writes.RepeatGuard`."""

    def __init__(self, write: Write, attempt: Attempt, reply_of: Callable[[Written], Reply]) -> None:
        self.key = update_records_key(write.key)
        self.outcome: Reply | Failure = _OUTCOME_FORGOTTEN
        """The result of the transaction's latest run."""
        self.full_page: Page | None = None
        """The page that the latest run has taken out of the records."""
        self._attempt = attempt
        self._build_reply = reply_of
        self._records = UpdateRecords()
        self._now_ms = 0
        self._searched: Page | None = None
        """The newest page at a time when no earlier one had this request's id."""

    def prevents_writes(self, found: GetResult, now_ms: int) -> bool:
        request_id, is_retry = self._attempt.request_id, self._attempt.is_retry
        self._records = records = decoded(found, UPDATE_RECORDS_DECODER) or UpdateRecords()
        self._now_ms, self.full_page = now_ms, None
        for record in records.kept:
            # An equal id is a repeat only if one of the two attempts is a retry. Two first attempts with the same id
            # are different requests, from a client that reuses its ids.
            if record.request_id == request_id and (self._attempt.may_be_retry or record.by_retry):
                reply: Reply | None = msgspec.json.decode(record.reply)
                self.outcome = _REPLY_LOST if reply is None else reply
                return True
        self.outcome = _OUTCOME_FORGOTTEN
        return is_retry and now_ms - records.lost_ms < TOKEN_TTL_MS and not self._is_proved_new()

    async def search_pages(self, session: Session) -> bool:
        """True if the pages prove that no earlier attempt was applied, so that the transaction should run again."""
        page = newest = self._records.evicted
        for _ in range(_PAGES_READ_MAX):
            if page is None or _short_id(self._attempt.request_id) in page.ids:
                break
            if self._now_ms - page.earlier_ms >= TOKEN_TTL_MS:
                self._searched = newest
                return self._is_proved_new()
            if not page.earlier:
                break
            try:
                page = await load(session, _page_key(page.earlier), _PAGE_DECODER)
            except Failed:  # A 503 would wrongly claim that no attempt was done.
                break
        return False

    def _is_proved_new(self) -> bool:
        page, searched = self._records.evicted, self._searched
        if (
            page is None
            or searched is None
            or (page.earlier, page.earlier_ms) != (searched.earlier, searched.earlier_ms)
        ):
            return False
        # The records of retries cannot be evicted, so they may take only half of the room.
        pinned = [one for one in self._records.kept if one.by_retry and self._now_ms - one.at_ms < TOKEN_TTL_MS]
        return 2 * _size_of(pinned) < RECORDS_BYTES_MAX and _short_id(self._attempt.request_id) not in page.ids

    def record(self, results: Sequence[Written], now_ms: int) -> PutRequest:
        self.outcome = self._build_reply(results[0])
        reply = encode(self.outcome)
        new = UpdateRecord(
            self._attempt.request_id,
            now_ms,
            self._attempt.is_retry,
            msgspec.Raw(reply) if len(reply) <= REPLY_BYTES_MAX else NO_REPLY,
        )
        records = _add_and_evict(self._records, new)
        if (page := records.evicted) is not None and len(page.ids) >= PAGE_BYTES:
            self.full_page = page
            records.evicted = Page(b"", page.name(), records.lost_ms)
        return put_update_records(self.key, records, now_ms)


def _short_id(request_id: str) -> bytes:
    return xxh32_digest(request_id.encode())


def _size_of(records: Sequence[UpdateRecord]) -> int:
    return sum([_RECORD_BYTES + len(one.reply) for one in records])


def _add_and_evict(records: UpdateRecords, new: UpdateRecord) -> UpdateRecords:
    """Add an update record, and evict old ones. A recent record written by a retry is never evicted, because the
    request's first attempt may still arrive. `prevents_writes` bounds the number of such records."""
    recent = [one for one in records.kept[:-_LATEST_RECORDS_KEPT] if new.at_ms - one.at_ms < TOKEN_TTL_MS]
    recent += [*records.kept[-_LATEST_RECORDS_KEPT:], new]
    excess = _size_of(recent) - RECORDS_BYTES_MAX
    lost_ms, kept = records.lost_ms, []
    page = records.evicted if new.at_ms - lost_ms < TOKEN_TTL_MS else None
    for record in recent:
        if excess > 0 and (not record.by_retry or new.at_ms - record.at_ms >= TOKEN_TTL_MS):
            excess -= _RECORD_BYTES + len(record.reply)
            page = page or Page(b"", "", lost_ms)
            page = replace(page, ids=page.ids + _short_id(record.request_id))
            lost_ms = max(lost_ms, record.at_ms)
        else:
            kept.append(record)
    return UpdateRecords(new.at_ms if excess > 0 else lost_ms, kept, page)


class _TokenUse(msgspec.Struct, array_like=True):
    """Records that a token was used. If a request has no id, only its digest is stored in place of this struct, for ten
    minutes."""

    digest: str
    request_id: str
    at_ms: int
    by_retry: bool
    """True if a retry used the token, and not the first attempt."""


_TOKEN_USE_DECODER: Final[msgspec.json.Decoder[str | _TokenUse]] = msgspec.json.Decoder(str | _TokenUse)
_TABLE_ID_DECODER: Final = msgspec.json.Decoder(str)


class Token(NamedTuple):
    """Stops a transaction whose token was already used. Implements `writes.RepeatGuard`. `TOKEN_BUCKET` must be
    prepared first."""

    name: bytes
    digest: str
    """A hash of the transaction's items. It is empty if the client has sent no token."""
    attempt: Attempt | None

    @property
    def key(self) -> Key:
        return TOKEN_BUCKET, self.name

    def prevents_writes(self, found: GetResult, now_ms: int) -> bool:
        used, attempt = decoded(found, _TOKEN_USE_DECODER), self.attempt
        if isinstance(used, _TokenUse):
            if (
                attempt is not None
                and used.request_id == attempt.request_id
                and (attempt.may_be_retry or used.by_retry)
            ):
                return True
            used = used.digest if self.digest and now_ms - used.at_ms < TOKEN_TTL_MS else None
        if used not in (None, self.digest):
            message = "The request uses the same client token as a previous, but non-identical request."
            raise TableError("IdempotentParameterMismatchException", message)
        return used is not None

    def record(self, results: Sequence[Written], now_ms: int) -> PutRequest:
        if self.attempt is None:
            return put_request(self.key, self.digest, TOKEN_TTL_MS)
        use = _TokenUse(self.digest, self.attempt.request_id, now_ms, self.attempt.is_retry)
        return put_request(self.key, use, RECORD_TTL_MS)


async def table_to_delete(session: Session, catalog: Catalog, name: str, attempt: Attempt | None) -> str:
    """Return the id of the table that a DeleteTable request refers to. Raises `TableError` if no attempt found it.

    The id is stored in `TOKEN_BUCKET` before the deletion begins, so that a retry spares a new table of the same name.
    """
    require(session.account, Need.WRITE, bucket_of(name))
    require_flush(session.account)
    if attempt is None:
        return (await catalog.describe(session, name)).id
    key = TOKEN_BUCKET, attempt.request_id.encode()
    if attempt.may_be_retry and (table_id := await load(privileged_session(session), key, _TABLE_ID_DECODER)):
        return table_id
    table = await catalog.describe(session, name)
    await catalog.prepare_bucket(session, TOKEN_BUCKET)
    await store(privileged_session(session), key, table.id, RECORD_TTL_MS)
    return table.id
