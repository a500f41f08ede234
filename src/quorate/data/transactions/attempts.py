"""The attempts at one transaction: how it reads, how it commits, and when it gives up.

The first attempt is optimistic. After a lost race, the transaction takes a ticket, and reserves its keys as it reads
them (`node.transactions.gate`). The oldest ticket goes first, so every transaction gets through.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.core import limits, receipts, steps
from quorate.core.record import Context
from quorate.core.record_types import Step
from quorate.core.store import Failure, GetResult, PutRequest, PutResult
from quorate.core.transactions import WRITE, CommitRequest, CommitResult
from quorate.data.fan_out import for_each
from quorate.data.keys import Key, is_same_version
from quorate.data.session import Failed, Session

_CONTENDED: Final = Failure("overloaded", "not done: other clients keep changing these keys", [], 10)
_ATTEMPTS_MIN: Final = 3
"""Even for a transaction so large that each takes longer than `ISOLATED_MS_MAX`."""
_TICKET_RANDOM_BITS: Final = 20
_REPEAT_AFTER_MS: Final = 100
_REPEAT_LATE_AFTER_MS: Final = 1_000
_ATTEMPTS_PER_PUT: Final = 1 << 10
"""More than the node makes by itself while it forwards one put."""


def _repeated(request: PutRequest) -> PutRequest:
    assert request.delivery is not None, "it has a label"
    return replace(request, delivery=replace(request.delivery, attempt=request.delivery.attempt + _ATTEMPTS_PER_PUT))


class UnresolvedPut:
    """A labelled put whose outcome is still unknown. Its receipt stays until `resolve` ends."""

    def __init__(self, session: Session, request: PutRequest, close: Callable[[], None], failure: Failure) -> None:
        self._session = Session(session.database)  # The command that began the put may end first.
        self._request = request
        self._close = close
        self._failure = failure

    async def resolve(self, is_wanted: Callable[[], bool]) -> Failure | None:
        """Repeat the put for as long as `is_wanted`. None: it is done."""
        session, request = self._session, self._request
        try:
            while is_wanted():
                await session.pause(_REPEAT_LATE_AFTER_MS)
                request = _repeated(request)
                result = await session.outcome(session.put(request))
                if isinstance(result, PutResult):
                    return None if result.done else _CONTENDED
                if result.kind in ("caller", "wrong type") or receipts.is_final(result):
                    break
            return self._failure
        finally:
            self._close()


class Attempts:
    """`session` must be allowed to read and write all keys. Call `end` afterwards, also after a failure."""

    def __init__(self, session: Session, began_ms: float) -> None:
        self._session = session
        self._database = session.database
        self._began_ms = began_ms
        self._count = 0
        self._ticket = 0
        self._reserved: dict[Key, None] = {}
        self.transactions = session.database.store.transactions()
        self.lost_races = 0
        self.unresolved: UnresolvedPut | None = None
        """Set if `write_one` has run out of time. The caller must `resolve` it."""

    def begin(self) -> None:
        """Begin another attempt. Raises `Failed` if there have been enough."""
        self._count += 1
        is_late = self._waited_ms() > limits.ISOLATED_MS_MAX and self._count > _ATTEMPTS_MIN
        if is_late or self.lost_races >= limits.ISOLATED_ATTEMPTS_MAX:
            raise Failed(_CONTENDED)

    def take_ticket(self) -> None:
        if self.transactions is not None and not self._ticket:
            began_ms = self._database.clock.wall_ms() - self._waited_ms()
            self._ticket = (began_ms << _TICKET_RANDOM_BITS) + int(self._database.random() * (1 << _TICKET_RANDOM_BITS))

    async def lose_race(self) -> None:
        self.lost_races += 1
        self._database.store.count("transaction_retries")
        self.take_ticket()
        # The first retries go immediately. Later ones are probably waiting for a node to be replaced.
        delay_ms = self._database.random() * max(0, self.lost_races - 2) if self._ticket else 0
        await self._session.pause(delay_ms)

    async def read(self, key: Key, among: int) -> GetResult:
        """`among`: how many keys this attempt reads."""
        transactions, found = self.transactions, None
        if transactions is not None and self._ticket:
            self._reserved[key] = None
            lease_ms = limits.TURN_LEASE_MS + among + self._waited_ms() // 2
            found = await steps.Wait[GetResult | None](
                lambda resume: transactions.reserve(key, self._ticket, lease_ms, resume)
            )
        return found or await self._session.get(key)

    async def are_unchanged(self, seen: Mapping[Key, Context]) -> bool:
        """If so, the keys had these versions together, at the moment between the two rounds of reads."""

        async def is_unchanged(key: Key) -> bool:
            return is_same_version((await self._session.get(key)).context, seen[key])

        return len(seen) < 2 or all(await for_each(self._session, list(seen), is_unchanged))

    async def write_one(self, request: PutRequest) -> PutResult:
        """Commit a transaction that has used one key."""
        key = (request.bucket, request.key)
        if key in self._reserved:
            request = replace(request, step=Step(WRITE, ticket=self._ticket))
        result = await (self._put_once if self._session.resolve_ms else self._session.put)(request)
        self._reserved.pop(key, None)
        return result

    async def _put_once(self, request: PutRequest) -> PutResult:
        """Repeat a put until its outcome is known. The register's receipt makes all attempts one write."""
        assert self.transactions is not None, "the caller has checked the feature level"
        session, clock = self._session, self._database.clock
        ends_ms = clock.monotonic_ms() + session.resolve_ms
        request, close = self.transactions.label(request)
        first = result = await session.fork().outcome(session.put(request))
        while isinstance(first, Failure) and first.kind == "unknown" and isinstance(result, Failure):
            if result.kind in ("caller", "wrong type"):
                result = first
                break
            if clock.monotonic_ms() > ends_ms:
                self.unresolved = UnresolvedPut(session, request, close, first)
                raise Failed(first)
            await session.pause(_REPEAT_AFTER_MS)
            request = _repeated(request)
            result = await session.fork().outcome(session.put(request))
        close()
        if isinstance(result, Failure):
            raise Failed(result)
        return result

    async def write_all(self, writes: Sequence[PutRequest], reads: Mapping[Key, Context]) -> CommitResult:
        """Commit a transaction that has used several keys. Needs `transactions`."""
        transactions = self.transactions
        request = CommitRequest(writes, reads, self._ticket, self._waited_ms(), self._session.resolve_ms)
        assert transactions is not None, "the caller has checked the feature level"
        result: CommitResult | Failure = await steps.Wait(partial(transactions.commit, request))
        if isinstance(result, Failure):
            raise Failed(result)
        if result.done:
            self._session.has_written = True
            for key in [*reads, *[(write.bucket, write.key) for write in writes]]:
                self._reserved.pop(key, None)
        return result

    def end(self) -> None:
        if self.transactions is not None and self._reserved:
            self.transactions.release(list(self._reserved), self._ticket)
            self._reserved = {}

    def _waited_ms(self) -> int:
        return int(self._database.clock.monotonic_ms() - self._began_ms)
