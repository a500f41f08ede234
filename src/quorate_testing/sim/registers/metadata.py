"""The metadata check: changes of the ring and of bucket settings are linearizable.

A majority decides each version of the metadata, so operators' changes at any nodes must behave like operations on one
register. The simulated operator records requests and replies in an `OperatorLog`, and `check_metadata` checks them as
registers.

A single member's view may be stale, so registers are read at only two points: when any node first adopts a new ring,
and on every member once the cluster is idle. A ring is proposed by a node that uses the previous ring, so its adoption
counts as a read at some time after the previous ring first appeared.

*A bucket setting* is a register with unique writes, which `zones` checks.

*The current plan* is a register with compare-and-set, which `search` checks. A successful commit is cas(None → plan),
and the plan's end or abort is cas(plan → None). This finds two concurrent plans, a lost plan, a refused plan that
started, and a plan that restarted. A plan that moves nothing ends immediately, and is cas(None → None).

An unanswered request may have been decided at any time until the cluster became idle, or never. Without that bound, a
lost decision could always be explained as still pending.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.interface.store import Admin
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome, Violation
from quorate_testing.sim.registers.history import (
    CAS,
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    READ,
    UNDECIDED,
    WRITE,
    Operation,
    RegisterVerdict,
    Value,
)
from quorate_testing.sim.registers.search import STATES_MAX, search
from quorate_testing.sim.registers.zones import check_zones

CHECK: Final = Check.METADATA
PLAN_REGISTER: Final = "the plan under way"
"""The name of the register that holds the current plan. All other registers are bucket settings."""
REQUESTS_MAX: Final = 100_000
"""Maximum number of requests, and of observations, in an `OperatorLog`. A run produces a few hundred."""


class Order(msgspec.Struct):
    """One request of an operator: to change a setting, or to start a plan."""

    register: str
    value: Value
    invoked_us: int
    answered_us: int | None = None
    outcome: Outcome = UNKNOWN
    moves: bool = True
    """For a plan, true if it moves data, and so does not end immediately."""
    by: str = ""


class OperatorLog:
    """The operators' requests, their replies, and the observed results. Times are true times in µs."""

    def __init__(self, beginnings: Mapping[str, Value] | None = None) -> None:
        """`beginnings` has the initial value of each register that does not start as None."""
        self._initial_values = dict(beginnings or {})
        self.orders: list[Order] = []
        self.observations: list[tuple[str, Operation]] = []
        """(register, operation) for each observed read of a register, and for each end of a plan."""
        self._retried_requests: dict[int, bool] = {}
        self._newest_ring_us = 0
        self._current_plan: str | None = None
        self._seen_plans: dict[Value, bool] = {}
        """Every plan that has appeared in a decided ring."""

    def record_request(self, register: str, value: Value, now_us: int, *, by: str = "", moves: bool = True) -> int:
        """Record a request to set `register` (a setting's name, or `PLAN_REGISTER`) to a unique `value`.

        `by` names the requester in messages. Returns the request's number, for `record_reply`.
        """
        assert value is not None and value != self._initial_values.get(register), "a value that nobody asked for before"
        assert len(self.orders) < REQUESTS_MAX, "too many operator requests in one run"
        self.orders.append(Order(register, value, now_us, moves=moves, by=by))
        return len(self.orders) - 1

    def record_reply(self, number: int, reply: Admin | Failure, now_us: int) -> None:
        """Record the reply to request `number`. Without a reply, the request's outcome stays unknown."""
        order = self.orders[number]
        assert order.answered_us is None, "an order is answered once"
        order.answered_us, order.outcome = now_us, outcome_of(reply)

    def record_retry(self, number: int) -> None:
        """Record a retry of request `number`. Its outcome then counts as unknown, because one attempt may take effect
        even if the other is refused.
        """
        self._retried_requests[number] = True

    def record_force(self, plan: str, now_us: int) -> None:
        """Record the plan of a forced ring, which replaces any other, and whose id no request names."""
        self._record_observation(PLAN_REGISTER, Operation(WRITE, plan, self._newest_ring_us, now_us, name="force"))

    def newest(self, plan: str | None, properties: Mapping[str, Value], now_us: int) -> None:
        """Record the first adoption of a new ring, with its current `plan` and the value of each setting."""
        since_us, self._newest_ring_us = self._newest_ring_us, now_us
        by = "the newest ring"
        if self._current_plan is not None and plan is None:
            end = Operation(CAS, None, since_us, now_us, expected=self._current_plan, name=by)
            self._record_observation(PLAN_REGISTER, end)
        if plan is not None:
            self._seen_plans[plan] = True
        self._current_plan = plan
        for register, value in {PLAN_REGISTER: plan, **properties}.items():
            self._record_read(register, value, since_us, now_us, by)

    def found(self, register: str, value: Value, now_us: int, *, by: str) -> None:
        """Record that member `by` had `value` when the cluster was idle."""
        self._record_read(register, value, now_us, now_us, by)

    def _record_read(self, register: str, value: Value, since_us: int, now_us: int, by: str) -> None:
        if value == self._initial_values.get(register):
            value = None
        self._record_observation(register, Operation(READ, value, since_us, now_us, name=by))

    def _record_observation(self, register: str, operation: Operation) -> None:
        assert len(self.observations) < REQUESTS_MAX, "too many observations in one run"
        self.observations.append((register, operation))

    def operations(self, register: str, quiet_us: int) -> list[Operation]:
        """Return the history of `register`. All decisions happened before `quiet_us`."""
        found = [
            self._to_operation(replace(order, outcome=UNKNOWN) if number in self._retried_requests else order, quiet_us)
            for number, order in enumerate(self.orders)
            if order.register == register
        ]
        return found + [sight for name, sight in self.observations if name == register]

    def registers(self) -> list[str]:
        """Return the names of all registers, in the order of their first use."""
        names = [order.register for order in self.orders] + [name for name, _ in self.observations]
        return list(dict.fromkeys(names))

    def _to_operation(self, order: Order, quiet_us: int) -> Operation:
        ends_us = order.answered_us if order.outcome == OK else max(quiet_us - 1, order.invoked_us)
        if order.register != PLAN_REGISTER:
            return Operation(WRITE, order.value, order.invoked_us, ends_us, order.outcome, name=order.by)
        lasts = order.moves or order.value in self._seen_plans
        value = order.value if lasts else None
        return Operation(CAS, value, order.invoked_us, ends_us, order.outcome, expected=None, name=order.by)


class MetadataFindings(msgspec.Struct):
    """The result of `check_metadata`: the number of registers with each verdict, and the total of their operations."""

    violations: list[Violation] = []
    counts: dict[str, int] = msgspec.field(
        default_factory=lambda: dict.fromkeys((LINEARIZABLE, NOT_LINEARIZABLE, UNDECIDED), 0)
    )
    operations: int = 0


def check_metadata(log: OperatorLog, quiet_us: int, states_max: int = STATES_MAX) -> MetadataFindings:
    """Check all registers of `log`. From `quiet_us` on, all members were up and idle. A register whose search exceeds
    `states_max` counts as unknown."""
    findings = MetadataFindings()
    for register in log.registers():
        operations = log.operations(register, quiet_us)
        judgement = search(operations, states_max) if register == PLAN_REGISTER else check_zones(operations)
        findings.counts[judgement.verdict] += 1
        findings.operations += len(operations)
        if judgement.verdict == NOT_LINEARIZABLE:
            findings.violations.append(Violation(CHECK, _violation_message(register, judgement)))
    return findings


def outcome_of(reply: Admin | Failure) -> Outcome:
    """Return the outcome of an operator's request: ok, failed (without effect), or unknown."""
    if isinstance(reply, Admin):
        return OK
    return UNKNOWN if reply.kind == "unknown" else FAILED


def _violation_message(register: str, judgement: RegisterVerdict) -> str:
    return f"the history of {register!r} is not linearizable: {judgement.explanation}"
