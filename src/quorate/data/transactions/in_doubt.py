"""Finds out whether a commit that got no answer took effect.

The commit has a unique label, and leaves a completion record in its key (`values.consensus.completions`). An `Inquiry`
has the same label, and gets the commit's reply if that record exists. Otherwise it leaves a record of its own, which
stops the commit if it is still in flight.

The commit itself is not repeated, because a pop could then take an element long after its client has left.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from quorate.dynamo.requests import PutResult
from quorate.values.requests import WriteEnvelope

_INQUIRY_DELAY_MS: Final = 100
_INQUIRY_DELAY_MS_MAX: Final = 1_000


class InDoubtCommit:
    """A commit whose outcome is unknown. Replicas keep its stored reply, if any, until `close` is called."""

    def __init__(
        self, database: Database, labelled: WriteEnvelope, sent_ms: float, close: Callable[[], None], failure: Failure
    ) -> None:
        self._database = database
        self._request = labelled
        self._sent_ms = sent_ms
        self.close = close
        self.failure = failure

    async def resolve(self, is_wanted: Callable[[], bool]) -> PutResult | Failure | None:
        """Send inquiries while `is_wanted()`. Returns the commit's result, a failure if the outcome can never be known,
        or None if it is still unknown."""
        transactions = self._database.store.transactions()
        session = Session(self._database)  # Use a new session, because the commit's own session may end first.
        while is_wanted():
            await session.pause(min(max(self._age_ms() / 4, _INQUIRY_DELAY_MS), _INQUIRY_DELAY_MS_MAX))
            self._request = inquiry = transactions.inquiry(self._request)
            result = await outcome_of(session, session.ask(self._database.store.put, inquiry))
            if isinstance(result, PutResult):
                return (
                    result
                    if result.done or self._age_ms() < transactions.completion_records_last_ms(self._request.bucket)
                    else self.failure
                )
            if result.kind in ("caller", "wrong type") or result.is_final:
                return self.failure
        return None

    def _age_ms(self) -> float:
        return self._database.clock.monotonic_ms() - self._sent_ms
