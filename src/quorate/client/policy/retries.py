"""The retry policy of both clients: what happens after a failed attempt. No IO, no clock.

Both clients run an operation like this:

    operation = Operation(router, budget, command, bucket, timeout_ms, now)
    while True:
        node, limit_ms = operation.next(now)          # raises an error when the time is over
        if node is None: … wait for limit_ms …; continue
        reply = … send to node, wait for at most limit_ms …
        if command.accepts(reply): operation.succeeded(node); return reply
        operation.failed(node, reply, limit_ms, now)  # raises an error if a retry is useless or unsafe

The policy:
- A call tries several nodes, pauses with exponential backoff, and repeats that until its deadline. A permanent error,
  such as wrong arguments, ends it immediately.
- Reads are retried on any node. A retried write has the same operation id, so it takes effect only once. A write
  without an id is retried only if it was certainly not done, so it waits for its reply until the deadline.
- The disks are slow if the ring's sender says so, or if a node answers that not even its own disk has stored a write in
  time. For a while, each attempt at a write then gets all the remaining time: a retry may need two further syncs.
- The default time limit grows by the nodes' own rule (`base.time_limits`) while they answer, but slowly. A write
  without an id has only one attempt, so it waits for as long as its node proves to be alive.
- After an overload reply, nothing is retried before `retry_after_ms`.
- Each retry costs a token, which is refunded if it succeeds. Each call earns a tenth of a token. This keeps retries
  from multiplying the load on a broken cluster.
- Once any attempt of a write may have been done, the call ends as done or as `OutcomeUnknown`, never as "not done".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.base.errors import (
    BucketFull,
    CallerError,
    Forbidden,
    OutcomeUnknown,
    Overloaded,
    QuorateError,
    Unavailable,
    WrongType,
    with_code,
)
from quorate.base.limits import (
    ATTEMPTS_PER_ROUND_MAX,
    PROBE_TIMEOUT_MS,
    REQUEST_TIMEOUT_DEFAULT_MS,
    RETRY_TOKENS_MAX,
    RETRY_TOKENS_PER_CALL,
    RETRY_TOKENS_PER_S,
    TLS_PATIENCE_MS,
)
from quorate.base.time_limits import default_limit_ms
from quorate.client.policy.pauses import Pauses
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.protocol import (
    LARGE_BYTES,
    MAY_BE_DONE,
    NO_SLOT,
    AttemptFailure,
    Command,
    FailureKind,
    Reply,
    Safety,
    failure_of,
)

if TYPE_CHECKING:
    from ssl import SSLContext

_BURST_QUORUM_MS: Final = 2_000
"""What a quorum is assumed to need in a burst."""
_BURST_CALLS_MIN: Final = 64
_BURST_WAIT_MIN_MS: Final = 100
_TOO_SLOW: Final = (FailureKind.TIMED_OUT, FailureKind.UNKNOWN, FailureKind.OVERLOADED)
_NO_QUORUM: Final = (FailureKind.UNAVAILABLE, FailureKind.UNKNOWN)
_REASONS_SHOWN: Final = 12
"""The most failure reasons that the message of an error lists."""
_ERRORS_BY_PERMANENT_FAILURE: Final = {
    FailureKind.REFUSED: CallerError,
    FailureKind.WRONG_TYPE: WrongType,
    FailureKind.BUCKET_FULL: BucketFull,
    FailureKind.FORBIDDEN: Forbidden,
}
_REFUSAL_MARGIN: Final = 2
"""A change of settings is retried only if this many times the duration of its refusal is left. Every node takes about
as long to refuse it, and an attempt that the deadline interrupts would make the outcome unknown."""
_TIMER_ERROR_MS: Final = 1
"""How early a timer may fire, since uvloop rounds its timers to milliseconds."""


def awaits_live_node(command: Command) -> bool:
    """True if `command` outlasts its time limit while its node is alive. Giving up would leave its outcome unknown."""
    return command.is_limit_default and command.is_sent_once()


def liveness_check_ms(node: Node, tls: SSLContext | None) -> float:
    """How long a node has to prove that it is alive, by a handshake on a new connection."""
    return node.connect_ms(PROBE_TIMEOUT_MS if tls is None else TLS_PATIENCE_MS)


class RetryBudget:
    """Tokens for retries: a burst of `RETRY_TOKENS_MAX`, a tenth of a token for each call, and a slow refill."""

    __slots__ = ("_calls_at_last_refill", "_last_refill_ms", "_tokens", "calls")

    def __init__(self) -> None:
        self._tokens = float(RETRY_TOKENS_MAX)
        self._calls_at_last_refill = 0
        self._last_refill_ms = 0.0
        self.calls = 0
        """The number of calls so far. The clients increment it directly, which is cheaper than a method call."""

    def spend(self, now_ms: float) -> bool:
        """Take a token for a retry; False if there is none."""
        earned = (self.calls - self._calls_at_last_refill) * RETRY_TOKENS_PER_CALL
        earned += (now_ms - self._last_refill_ms) / 1000 * RETRY_TOKENS_PER_S
        self._calls_at_last_refill = self.calls
        self._last_refill_ms = now_ms
        self._tokens = min(RETRY_TOKENS_MAX, self._tokens + earned)
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def refund(self, tokens: int) -> None:
        self._tokens += tokens


class Operation[NodeT: Node]:
    """The retry state of one call, from its first attempt to its outcome."""

    __slots__ = (
        "_attempt_began_ms",
        "_attempt_count",
        "_bucket",
        "_budget",
        "_burst_ms",
        "_code",
        "_command",
        "_first_limit_ms",
        "_has_met_outage",
        "_last_failure",
        "_late_ms",
        "_needs_pause",
        "_next_is_retry",
        "_pauses",
        "_reasons",
        "_refusal_ms",
        "_router",
        "_started_ms",
        "_timeout_ms",
        "_tokens_spent",
        "_tried_nodes",
        "_waited_ms",
    )

    def __init__(
        self,
        router: Router[NodeT],
        budget: RetryBudget,
        command: Command,
        bucket: bytes,
        timeout_ms: float,
        started_ms: float,
    ) -> None:
        self._router = router
        self._budget = budget
        self._command = command
        self._bucket = bucket
        self._timeout_ms = self._first_limit_ms = timeout_ms
        self._late_ms = self._burst_ms = 0.0
        """What the call's quorum is assumed to need, because attempts were late, or because of a burst."""
        self._has_met_outage = False
        self._started_ms = started_ms
        self._pauses = Pauses(started_ms + timeout_ms)
        self._waited_ms = command.waited_ms
        """The part of `command.waited_ms` that has already been added to the deadline."""
        self._attempt_count = 0
        self._attempt_began_ms = started_ms
        self._refusal_ms = 0.0
        """The longest time that a node has taken to refuse a change of the cluster's settings."""
        self._next_is_retry = False
        """True if the next attempt is a retry, and costs a token."""
        self._tokens_spent = 0
        self._last_failure: AttemptFailure | None = None
        self._code = ""
        """The latest code of any attempt. A last attempt that the deadline has cut short has none."""
        self._needs_pause = False
        """True if an overloaded node has requested a pause that has not started yet."""
        self._tried_nodes: list[NodeT] = []
        """The nodes that were tried in the current round."""
        self._reasons: dict[tuple[str, FailureKind], str] = {}
        """The latest failure message for each node and kind of failure."""

    def next(self, now_ms: float) -> tuple[NodeT | None, float]:
        """Return the node to try and the attempt's time limit, or None and the pause before the next call of this
        method.

        Raises `Unavailable`, `Overloaded` or `OutcomeUnknown` when the deadline has passed.
        """
        self._pauses.deadline_ms += self._command.waited_ms - self._waited_ms
        self._waited_ms = self._command.waited_ms
        remaining_ms = self._pauses.deadline_ms - now_ms
        if self._needs_pause and self._last_failure is not None:
            self._needs_pause = False
            if self._last_failure.retry_after_ms >= remaining_ms:
                raise self._final_error()
            return None, max(1, self._last_failure.retry_after_ms)
        if self._next_is_retry and self._budget.spend(now_ms):
            self._next_is_retry = False
            self._tokens_spent += 1
        node = None
        if not self._next_is_retry and len(self._tried_nodes) < ATTEMPTS_PER_ROUND_MAX:
            node = self._router.choose(self._bucket, self._command, self._tried_nodes)
        if remaining_ms <= _REFUSAL_MARGIN * self._refusal_ms:
            raise self._final_error()
        if node is not None:
            far_ms = self._router.far_ms(self._bucket, self._command)
            limit_ms = self._router.attempt_ms(
                node, self._command, self._timeout_ms, remaining_ms, self._attempt_count, far_ms
            )
            self._command.address = node.address
            self._attempt_began_ms = now_ms
            return node, limit_ms
        pause_ms = self._pauses.next_ms(now_ms)
        if not pause_ms:
            raise self._final_error()
        self._tried_nodes.clear()
        return None, pause_ms

    def remaining_ms(self, now_ms: float) -> float:
        """Return the time that is left until the call's deadline."""
        return self._pauses.deadline_ms - now_ms

    def succeeded(self, node: NodeT) -> None:
        """Record that the last attempt, at `node`, has succeeded."""
        if node.failures:
            node.on_success()
        if self._tokens_spent:
            self._budget.refund(self._tokens_spent)

    def failed(self, node: NodeT, reply: Reply, attempt_ms: float, now_ms: float) -> None:
        """Record that the attempt at `node` failed with `reply`. Raises `CallerError` or `OutcomeUnknown` if no retry
        may follow."""
        failure = failure_of(self._command, reply)
        if failure.kind is FailureKind.NO_ROOM and self._command.waited_ms > self._waited_ms:
            # The call was only queued in the client while other calls got replies, so this is not a failed attempt.
            return
        if self._command.is_limit_default:
            self._adapt_default_limit(failure.kind, attempt_ms, now_ms)
        self._command.error_code = str(reply).partition(" ")[0] if isinstance(reply, Exception) else ""
        self._attempt_count += 1
        self._tried_nodes.append(node)
        # Keep an earlier failure message if the deadline cut this attempt short, because the earlier one explains more.
        if self.remaining_ms(now_ms) > _TIMER_ERROR_MS or (node.address, failure.kind) not in self._reasons:
            self._reasons[node.address, failure.kind] = failure.message
        self._last_failure = failure
        self._code = failure.code or self._code
        if failure.kind in _ERRORS_BY_PERMANENT_FAILURE:
            raise self._final_error()
        self._router.failed(node, failure, attempt_ms, now_ms)
        if failure.kind is FailureKind.DENIED and self._router.denied_everywhere():
            raise self._final_error()
        if failure.kind in MAY_BE_DONE and self._command.safety is not Safety.READ:
            self._command.may_be_done = True
            if self._command.safety is not Safety.REPLAYABLE:
                raise self._final_error()
        if (
            failure.kind is FailureKind.UNAVAILABLE
            and self._command.safety is Safety.ONCE
            and self._command.slot == NO_SLOT
        ):
            self._refusal_ms = max(self._refusal_ms, now_ms - self._attempt_began_ms)
        self._next_is_retry = failure.kind not in (FailureKind.NOT_SENT, FailureKind.NO_ROOM, FailureKind.DENIED)
        self._needs_pause = failure.kind is FailureKind.OVERLOADED

    def _adapt_default_limit(self, kind: FailureKind, attempt_ms: float, now_ms: float) -> None:
        """Extend the call if the nodes respond but are slow. A prompt error shows an outage, and undoes that."""
        is_late = now_ms - self._attempt_began_ms >= attempt_ms / 2
        self._has_met_outage |= kind in _NO_QUORUM and not is_late
        do_nodes_respond = kind in _NO_QUORUM or any(
            one.heard_ms > self._started_ms for one in self._router.all_nodes()
        )
        if kind in _TOO_SLOW and do_nodes_respond and self._is_in_burst():
            self._burst_ms = _BURST_QUORUM_MS
        if self._has_met_outage:
            self._late_ms = 0.0
        elif is_late and do_nodes_respond and (kind in _NO_QUORUM or kind is FailureKind.TIMED_OUT):
            self._late_ms = 2 * (now_ms - self._started_ms)  # Assume that the quorum is halfway.
        limit_ms = max(
            self._first_limit_ms, default_limit_ms(REQUEST_TIMEOUT_DEFAULT_MS, max(self._late_ms, self._burst_ms))
        )
        self._pauses.deadline_ms += limit_ms - self._timeout_ms
        self._timeout_ms = limit_ms

    def _is_in_burst(self) -> bool:
        return (
            self._command.size_bytes > LARGE_BYTES
            or self._command.waited_ms >= _BURST_WAIT_MIN_MS
            or sum(node.in_flight for node in self._router.all_nodes()) >= _BURST_CALLS_MIN
        )

    def abandonment_error(self, reason: str) -> QuorateError:
        """Return the error for a call that ends for an outside `reason`, such as the closing of the client."""
        self._reasons["", FailureKind.NOT_SENT] = reason
        return self._final_error()

    def _final_error(self) -> QuorateError:
        """Return the error that ends the call. It may differ from the error of the last attempt."""
        return with_code(self._error_of_outcome(), self._code)

    def _error_of_outcome(self) -> QuorateError:
        verb, failure = self._command.verb, self._last_failure
        addresses_by_reason: dict[str, dict[str, None]] = {}
        for (address, _), reason in self._reasons.items():
            addresses_by_reason.setdefault(reason, {})[address] = None
        reasons = [
            f"{', '.join(addresses)}: {reason}" if any(addresses) else reason
            for reason, addresses in addresses_by_reason.items()
        ]
        trail = (
            "; ".join(reasons[:_REASONS_SHOWN]) or "no node has an address that clients can use. Check client_advertise"
        )
        if len(reasons) > _REASONS_SHOWN:
            trail += f"; and {len(reasons) - _REASONS_SHOWN} more"
        if self._command.may_be_done:
            return OutcomeUnknown(
                f"{verb} may or may not have been done; {_advice_on_repeating(self._command)}. {trail}"
            )
        if failure is not None and failure.kind in _ERRORS_BY_PERMANENT_FAILURE:
            return _ERRORS_BY_PERMANENT_FAILURE[failure.kind](failure.message)
        if failure is not None and failure.kind is FailureKind.DENIED and self._router.denied_everywhere():
            return CallerError(failure.message)
        if failure is not None and failure.kind is FailureKind.OVERLOADED:
            message = f"{verb} was not done: {trail}; retry in {failure.retry_after_ms} ms"
            return Overloaded(message, failure.retry_after_ms)
        return Unavailable(f"{verb} was not done within {self._timeout_ms:.0f} ms: {trail}")


def _advice_on_repeating(command: Command) -> str:
    if command.safety is Safety.ONCE:
        return f"{'check its effect' if command.slot == NO_SLOT else 'read the key'} before you repeat it"
    if command.safety is Safety.REPEATABLE:
        return "this error's retry() sends it as a new write, which overrides what others have written there since"
    return "call this error's retry() to repeat it safely"
