"""Applies a transaction with a `ClientRequestToken` once, by committing it together with a key in `TOKEN_BUCKET`.

A token can be reused after ten minutes. Its key also holds the id of the request and stays for a day, so a retry of
that request is recognised even if a clock is wrong by hours.

A transaction without a token gets one that is named after its request's id, and so stops only that request's retries.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.tables.completions import KEY_TTL_MS, Attempt
from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import TOKEN_TTL_MS
from quorate.data.tables.storage import load, store
from quorate.data.tables.writes import Written
from quorate.node.buckets.table_names import TOKEN_BUCKET


class _Use(msgspec.Struct, array_like=True):
    """The stored use of a token. A request without an id stores only its digest instead, for ten minutes."""

    digest: str
    request_id: str
    at_ms: int
    by_retry: bool


_USES: Final[msgspec.json.Decoder[str | _Use]] = msgspec.json.Decoder(str | _Use)


class Token(NamedTuple):
    """A `writes.Guard` that stops a transaction if its token was used. Call `prepare_bucket` for `TOKEN_BUCKET`
    first."""

    name: bytes
    digest: str
    """A hash of the transaction's items. It is empty if the client has sent no token."""
    attempt: Attempt | None

    @property
    def key(self) -> Key:
        return TOKEN_BUCKET, self.name

    async def stops(self, inside: Session) -> bool:
        used, attempt = await load(inside, self.key, _USES), self.attempt
        if isinstance(used, _Use):
            if attempt is not None and used.request_id == attempt.request_id and (attempt.is_retry or used.by_retry):
                return True
            used = used.digest if self.digest and inside.now_ms() - used.at_ms < TOKEN_TTL_MS else None
        if used not in (None, self.digest):
            message = "The request uses the same client token as a previous, but non-identical request."
            raise TableError("IdempotentParameterMismatchException", message)
        return used is not None

    async def note(self, inside: Session, results: Sequence[Written]) -> None:
        if self.attempt is None:
            await store(inside, self.key, self.digest, TOKEN_TTL_MS)
        else:
            use = _Use(self.digest, self.attempt.request_id, inside.now_ms(), self.attempt.is_retry)
            await store(inside, self.key, use, KEY_TTL_MS)
