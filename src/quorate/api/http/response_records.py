"""Stores a *response record* for each request with an operation id, so that every node recognises its retries.

A record is a key of `TOKEN_BUCKET`, which has `conflicts=none`. An attempt creates it before it writes, so only one
attempt runs. Afterwards it adds its response, or deletes the record if it has written nothing. A record without a
response means that the attempt is still running, that its outcome is unknown, or that `compact` has erased it.

The overload that refuses a write may also keep its record from being deleted, or leave its creation in doubt. The
node then deletes the record as soon as it can (`UnusedRecords`), and a retry waits for that.

Rejected: storing the id in the written key. A SET or DEL would erase it, and a transaction has several keys. It would
not settle a crash either: an increment that only the failed node holds merges later, beside its retry.
"""

from collections import deque
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.data.database import Database
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.storage import decoded, load, put_request
from quorate.metadata.table_names import RESPONSE_RECORD_PREFIX
from quorate.values.elements.changes import IF_ABSENT, IF_UNCHANGED

KEPT_MS: Final = 3_600_000
_POLLS_MAX: Final = 20
_POLL_INTERVAL_MS: Final = 50
_UNUSED_RECORDS_MAX: Final = 4_096


class StoredResponse(msgspec.Struct, array_like=True, frozen=True):
    status: int
    headers: list[tuple[str, str]]
    body: bytes | None


class ResponseRecord(msgspec.Struct, frozen=True):
    """This is a stored format."""

    response: StoredResponse | None = None
    attempt: str = ""
    """The id of the attempt that has created the record."""


_DECODER: Final = msgspec.json.Decoder(ResponseRecord)


def without_body(stored: bytes, earlier: bytes) -> bytes:
    """Drop a response with a body from a record that still equals `earlier`. Retries then find an unknown outcome."""
    try:
        response = _DECODER.decode(stored).response if stored == earlier else None
    except ValueError, RecursionError:
        return stored
    return msgspec.json.encode(ResponseRecord()) if response is not None and response.body else stored


class AttemptRecorder:
    """One attempt's access to its request's record. It has its own session, which goes on if the client has left."""

    def __init__(
        self, database: Database, catalog: Catalog, digest: bytes, attempt: str, unused: UnusedRecords
    ) -> None:
        self._session: Final = Session(database)
        self._catalog: Final = catalog
        self._key: Final = (TOKEN_BUCKET, RESPONSE_RECORD_PREFIX + digest.hex().encode())
        self._attempt: Final = attempt
        self._unused: Final = unused
        self._expiry_ms: Final = database.clock.monotonic_ms() + KEPT_MS

    async def create(self) -> ResponseRecord | None:
        """Create the record. If an earlier attempt has, return its record instead, after a short wait for its response.
        Raises `Failed`."""
        try:
            await self._catalog.prepare_tokens(self._session)
            for _ in range(_POLLS_MAX):
                put = replace(
                    put_request(self._key, ResponseRecord(attempt=self._attempt), KEPT_MS), condition=IF_ABSENT
                )
                if (await self._session.put(put)).done:
                    return None
                earlier = await load(self._session, self._key, _DECODER)
                if earlier is not None and earlier.response is not None:
                    return earlier
                await self._session.pause(_POLL_INTERVAL_MS)
        except TableError as error:
            raise Failed(_not_recorded(str(error), [])) from None
        except Failed as error:
            if error.failure.kind == "unknown":
                self._unused.add(self)
            raise Failed(_not_recorded(error.failure.message, error.failure.missing)) from None
        return ResponseRecord()

    async def complete(self, response: StoredResponse) -> None:
        """Add the response. If that fails, retries find an unknown outcome."""
        await outcome_of(self._session, self._session.put(put_request(self._key, ResponseRecord(response), KEPT_MS)))

    async def delete(self) -> None:
        """Let a retry run, because this attempt has created the record, and written nothing."""
        if not await self.try_to_delete():
            self._unused.add(self)

    async def try_to_delete(self) -> bool:
        """Delete the record if this attempt has created it. Returns False, after a pause, if it may still exist."""
        if self._session.database.clock.monotonic_ms() > self._expiry_ms:
            return True
        if not isinstance(await outcome_of(self._session, self._delete_if_own()), Failure):
            return True
        await self._session.pause(_POLL_INTERVAL_MS)
        return False

    async def _delete_if_own(self) -> None:
        found = await self._session.get(self._key)
        if decoded(found, _DECODER) == ResponseRecord(attempt=self._attempt):
            await self._session.put(
                replace(put_request(self._key, None), condition=IF_UNCHANGED, context=found.context)
            )


class UnusedRecords:
    """Deletes the records of refused attempts, one at a time, so that it adds little to an overload."""

    def __init__(self) -> None:
        self._records: deque[AttemptRecorder] = deque(maxlen=_UNUSED_RECORDS_MAX)
        self._is_deleting = False

    def add(self, record: AttemptRecorder) -> None:
        self._records.append(record)
        if not self._is_deleting:
            self._is_deleting = True
            steps.run(self._delete_all(), lambda _: None)

    async def _delete_all(self) -> None:
        while self._records:
            record = self._records.popleft()
            if not await record.try_to_delete():
                self._records.append(record)
        self._is_deleting = False


def _not_recorded(cause: str, missing: list[str]) -> Failure:
    text = "the request was not run, because its Quorate-Operation could not be stored. Retry, or omit that header"
    return Failure("unavailable", f"{text}: {cause}", missing)
