"""Stores a *completion record* for each request with an operation id, so that every node recognises its retries.

A record is a key of `TOKEN_BUCKET`, which has `conflicts=none`. An attempt creates it before it writes, so only one
attempt runs. Afterwards it adds its response, or deletes the record if it has written nothing. A record without a
response means that the attempt is still running, or that its outcome is unknown.

Rejected: storing the id in the written key. A SET or DEL would erase it, and a transaction has several keys. It would
not settle a crash either: an increment that only the failed node holds merges later, beside its retry.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.data.database import Database
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.storage import load, put_request
from quorate.dynamo.versions.record import Context
from quorate.values.elements.changes import IF_ABSENT, IF_UNCHANGED

KEPT_MS: Final = 3_600_000
_POLLS_MAX: Final = 20
_POLL_INTERVAL_MS: Final = 50


class StoredResponse(msgspec.Struct, array_like=True, frozen=True):
    status: int
    headers: list[tuple[str, str]]
    body: bytes | None


class Completion(msgspec.Struct, frozen=True):
    """This is a stored format."""

    response: StoredResponse | None = None


_DECODER: Final = msgspec.json.Decoder(Completion)


class CompletionRecord:
    """One attempt's access to its request's record. It has its own session, which goes on if the client has left."""

    def __init__(self, database: Database, catalog: Catalog, digest: bytes) -> None:
        self._session: Final = Session(database)
        self._catalog: Final = catalog
        self._key: Final = (TOKEN_BUCKET, b"http " + digest.hex().encode())
        self._created: Context | None = None

    async def create(self) -> Completion | None:
        """Create the record. If an earlier attempt has, return its record instead, after a short wait for its response.
        Raises `Failed`."""
        try:
            await self._catalog.prepare_tokens(self._session)
            for _ in range(_POLLS_MAX):
                put = replace(put_request(self._key, Completion(), KEPT_MS), condition=IF_ABSENT)
                result = await self._session.put(put)
                if result.done:
                    self._created = result.context
                    return None
                earlier = await load(self._session, self._key, _DECODER)
                if earlier is not None and earlier.response is not None:
                    return earlier
                await self._session.pause(_POLL_INTERVAL_MS)
        except TableError as error:
            raise Failed(_not_recorded(str(error), [])) from None
        except Failed as error:
            raise Failed(_not_recorded(error.failure.message, error.failure.missing)) from None
        return Completion()

    async def complete(self, response: StoredResponse) -> None:
        """Add the response. If that fails, retries find an unknown outcome."""
        await outcome_of(self._session, self._session.put(put_request(self._key, Completion(response), KEPT_MS)))

    async def delete(self) -> None:
        """Let a retry run, because this attempt has created the record, and written nothing."""
        request = replace(put_request(self._key, None), condition=IF_UNCHANGED, context=self._created)
        await outcome_of(self._session, self._session.put(request))


def _not_recorded(cause: str, missing: list[str]) -> Failure:
    text = "the request was not run, because its Quorate-Operation could not be stored. Retry, or omit that header"
    return Failure("unavailable", f"{text}: {cause}", missing)
