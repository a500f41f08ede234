"""Retries for long jobs such as imports, which should outlast the restart of a node.

A job stops when none of its requests has succeeded for `patience_s`. A limit for each row would not work: with a
thousand rows in flight and one slow node, some row always runs out of attempts.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable

from quorate.base.errors import OutcomeUnknown, Overloaded, Unavailable
from quorate.base.reply_codes import ReplyCode

RETRY_S_DEFAULT = 60.0
ATTEMPT_MIN_S = 1.0
ATTEMPT_MAX_S = 5.0
DELAY_MIN_S = 0.05
DELAY_MAX_S = 2.0


class RetryWindow:
    """Retries the requests of one job, as long as any of them has succeeded within the last `patience_s`."""

    def __init__(self, patience_s: float = RETRY_S_DEFAULT) -> None:
        self._window_s = patience_s
        self.attempt_ms = 1000 * min(ATTEMPT_MAX_S, max(ATTEMPT_MIN_S, patience_s))
        """The time limit of one attempt. It is generous, because a batch job should wait for a busy cluster."""
        self._succeeded_at = time.monotonic()
        self.retries = 0

    async def call[T](self, attempt: Callable[[], Awaitable[T]], only_overloaded: bool = False) -> T:
        """Return the result of `attempt`, which must be safe to repeat.

        Raises `Unavailable` when the job has made no progress for too long. It does so even if the last attempt raised
        `OutcomeUnknown`.
        """
        delay_s = DELAY_MIN_S
        while True:
            try:
                result = await attempt()
            except (Unavailable, OutcomeUnknown) as error:
                if only_overloaded and not isinstance(error, Overloaded):
                    raise
                if error.code == ReplyCode.RESTORING:  # A restore may take hours, or wait for an operator.
                    raise Unavailable(str(error)) from None
                if time.monotonic() - self._succeeded_at > self._window_s:
                    raise Unavailable(
                        f"nothing succeeded for {self._window_s:.0f} s; the last error: {error}"
                    ) from None
                self.retries += 1
                least_s = error.retry_after_ms / 1000 if isinstance(error, Overloaded) else 0.0
                # Add jitter, so that rows that failed together do not retry together.
                await asyncio.sleep(max(least_s, delay_s * (0.5 + random.random() / 2)))
                delay_s = min(delay_s * 2, DELAY_MAX_S)
            else:
                self._succeeded_at = time.monotonic()
                return result
