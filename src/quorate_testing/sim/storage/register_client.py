"""A simulated client of a `conflicts=none` bucket, whose keys must be linearizable (check "register").

It reads, puts, deletes, swaps and increments, mostly with a condition. Writes other than increments carry an operation
id, and are retried through other nodes. All attempts count as one operation, which takes effect once between its start
and its reply, or never if it was refused.

Values are random numbers, so each value and each sum identifies its write. The clients share a few keys for a short
turn and then move on, which keeps histories short enough to check. Some requests return to an older key, and all keys
are read again at the end.
"""

from collections.abc import Callable
from typing import Final, Protocol

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import Context
from quorate.values.elements import changes
from quorate.values.elements.changes import IF_ABSENT, IF_PRESENT, IF_UNCHANGED, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import ChangeElements, DataWrite, PutRequest
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Violation, WriteEntry
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.registers.history import (
    ADD,
    ANYTHING,
    CAS,
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    READ,
    SOMETHING,
    UNDECIDED,
    Operation,
    Value,
)
from quorate_testing.sim.registers.search import search
from quorate_testing.sim.storage.dispatcher import Attempt, Request, Result

CHECK_NAME: Final = "register"
KEYS_PER_TURN: Final = 3
TURNS_MS: Final = (250, 250, 1_000)
"""Each seed chooses one of these as the time for which the clients use the same keys."""
OLDER_KEY_SHARE: Final = 0.15
"""Share of requests that go to an earlier key, usually from the last few turns."""
OLDER_TURNS: Final = 8
THINK_TIME_MEAN_MS: Final = 40.0
ATTEMPTS_MAX: Final = 4
RANDOM_VALUE_MAX: Final = 1 << 40
STATES_MAX: Final = 30_000
"""Maximum number of states in one search for a linearization."""


class RegisterHistory:
    """The operations of all register clients, by storage key."""

    def __init__(self, turn_ms: int) -> None:
        self.turn_ms = turn_ms
        self.by_key: dict[bytes, list[Operation]] = {}
        self.names: list[tuple[bytes, bytes]] = []
        """(bucket, key) of all keys that were used."""
        self._used_keys: dict[bytes, bool] = {}

    def begin(self, storage_key: bytes, key: bytes, operation: Operation) -> int:
        """Add an operation to the key's history, and return its index."""
        if key not in self._used_keys:
            self._used_keys[key] = True
            self.names.append((BUCKET_REGISTERS, key))
        history = self.by_key.setdefault(storage_key, [])
        history.append(operation)
        return len(history) - 1

    def read(self, storage_key: bytes, result: GetResult, invoked_us: int, now_us: int) -> None:
        """Record the final read of a key, which belongs to no client."""
        self.by_key[storage_key].append(Operation(READ, value_of(result), invoked_us, now_us, name="in the end"))


def value_of(result: GetResult) -> Value:
    """Return the number that a get found, or None. Siblings would be a bug, and give a tuple that matches no write."""
    values = [int(sibling.value) for sibling in result.siblings]
    return tuple(values) if len(values) > 1 else values[0] if values else None


class Load(Protocol):
    """The workload that a `RegisterClient` belongs to: simulated, or on real processes (`trials.registers`)."""

    registers: RegisterHistory
    issuing: bool
    resting: bool

    @property
    def now_us(self) -> int: ...

    def after_ms(self, delay_ms: float, callback: Callable[[], None]) -> object: ...

    def locate(self, bucket: bytes, key: bytes) -> bytes: ...

    def any_node(self, client: int, rng: SeededRng) -> int: ...

    def count(self, what: str) -> None: ...

    def send(self, client: RegisterClient, node: int, request: GetRequest | DataWrite, entry: None) -> None:
        """Send a request. The client's `on_answer` is called once, with None if the outcome is unknown."""


class RegisterClient:
    """Reads and writes `conflicts=none` keys, one request at a time."""

    def __init__(self, number: int, workload: Load, rng: SeededRng) -> None:
        self.number = number
        self.rng = rng
        self.resting = False
        """True while the client is paused."""
        self._workload = workload
        self._latest_seen: dict[bytes, tuple[Context, Value]] = {}
        """The latest context and value that the client has seen for each key."""
        self._write_count = 0
        self._attempt_count = 0
        self._in_doubt = False
        """True if an earlier attempt may have taken effect."""
        self._key = b""
        self._operation_index = 0

    def schedule_request(self) -> None:
        self._workload.after_ms(1 + self.rng.exponential(THINK_TIME_MEAN_MS), self._send_request)

    def _send_request(self) -> None:
        workload, rng = self._workload, self.rng
        self.resting = workload.resting
        if not workload.issuing or self.resting:
            return
        now_us = workload.now_us
        turn = now_us // 1000 // workload.registers.turn_ms
        if rng.chance(OLDER_KEY_SHARE):
            turn -= rng.below(1 + (turn if rng.chance(0.2) else min(turn, OLDER_TURNS)))
        self._key = b"%d-%d" % (turn, rng.below(KEYS_PER_TURN))
        self._attempt_count, self._in_doubt = 1, False
        self._write_count += 1
        request, operation = self._random_request(self._key, now_us)
        storage_key = workload.locate(BUCKET_REGISTERS, self._key)
        self._operation_index = workload.registers.begin(storage_key, self._key, operation)
        workload.send(self, workload.any_node(self.number, self.rng), request, None)

    def _random_request(self, key: bytes, now_us: int) -> tuple[GetRequest | DataWrite, Operation]:
        """Return a random request, and the register operation that represents it."""
        rng = self.rng
        timeout_ms = 200 + rng.below(800)
        name = f"c{self.number}#{self._write_count}"
        kind, number = rng.random(), 1 + rng.below(RANDOM_VALUE_MAX)
        if kind < 0.25:
            get = GetRequest(BUCKET_REGISTERS, key, rng.choice((0, 0, 0, 1, 2)), timeout_ms)
            return get, Operation(READ, None, now_us, None, UNKNOWN, name=name)
        if kind < 0.45:
            return (
                ChangeElements(BUCKET_REGISTERS, key, (Change(changes.ADD, COUNTER, number),), timeout_ms=timeout_ms),
                Operation(ADD, number, now_us, None, UNKNOWN, name=name),
            )
        put = PutRequest(
            BUCKET_REGISTERS,
            key,
            b"%d" % number,
            timeout_ms=timeout_ms,
            operation=self.number << 32 | self._write_count,
        )
        operation = Operation(CAS, number, now_us, None, UNKNOWN, ANYTHING, name=name)
        if rng.chance(0.2):
            put, operation = replace(put, value=b"", delete=True), replace(operation, value=None)
        elif rng.chance(0.1):
            exchange = Change(changes.EXCHANGE, b"", put.value)
            return ChangeElements(put.bucket, put.key, (exchange,), timeout_ms=put.timeout_ms), operation
        if kind < 0.75 and key in self._latest_seen:
            context, value = self._latest_seen[key]
            return replace(put, context=context, condition=IF_UNCHANGED), replace(operation, expected=value)
        if kind < 0.85 and not put.delete:
            return replace(put, condition=IF_ABSENT), replace(operation, expected=None)
        if kind < 0.9:
            return replace(put, condition=IF_PRESENT), replace(operation, expected=SOMETHING)
        return put, operation

    def on_answer(
        self,
        attempt: Attempt | None,
        request: Request,
        entry: WriteEntry | None,
        result: Result | None,
        invoked_us: int,
    ) -> None:
        workload = self._workload
        history = workload.registers.by_key[workload.locate(BUCKET_REGISTERS, self._key)]
        operation = history[self._operation_index]
        now_us = workload.now_us
        if isinstance(result, GetResult):
            workload.count("register read")
            value = self._remember_found_value(result)
            history[self._operation_index] = replace(operation, value=value, completed_us=now_us, outcome=OK)
        elif isinstance(request, GetRequest):
            workload.count("register not read")
        elif isinstance(result, PutResult):
            workload.count("register written" if result.done else "register condition not met")
            history[self._operation_index] = self._with_result(operation, result, now_us)
            if not result.done:
                assert result.before is not None and isinstance(request, DataWrite), "a refusal tells what there was"
                value = self._remember_found_value(result.before)
                history.append(replace(history[self._operation_index], kind=READ, value=value, outcome=OK))
                if _condition_holds(request.condition, operation.expected, value):
                    history.append(_as_failed_condition(history[self._operation_index]))
        else:
            assert isinstance(request, DataWrite)
            self._on_failure(request, result, history)
            return
        self.schedule_request()

    def _with_result(self, operation: Operation, result: PutResult, now_us: int) -> Operation:
        """Return the operation, updated with its reply."""
        if not result.done:
            return replace(operation, completed_us=now_us, outcome=FAILED)
        value, expected = operation.value, operation.expected
        if operation.kind == ADD:
            (value,) = result.outcomes
            assert isinstance(value, int) and isinstance(operation.value, int), "a sum of whole numbers is one"
            expected = value - operation.value or None
        elif result.outcomes:
            (before,) = result.outcomes
            assert before is None or isinstance(before, bytes), "a string was exchanged"
            expected = None if before is None else int(before)
        if result.context.clock:  # Redis commands return no context.
            self._latest_seen[self._key] = (result.context, value)
        return replace(operation, kind=CAS, value=value, expected=expected, completed_us=now_us, outcome=OK)

    def _remember_found_value(self, result: GetResult) -> Value:
        """Return the value that a read or a refused write found, and remember it with its context."""
        value = value_of(result)
        self._latest_seen[self._key] = (result.context, value)
        return value

    def _on_failure(self, request: DataWrite, result: Result | None, history: list[Operation]) -> None:
        """Handle an attempt that failed, or whose outcome is unknown."""
        workload = self._workload
        unknown = result is None or (isinstance(result, Failure) and result.kind == "unknown")
        workload.count("register maybe written" if unknown else "register not written")
        self._in_doubt |= unknown
        if (request.operation or not unknown) and self._attempt_count < ATTEMPTS_MAX and self.rng.chance(0.8):
            self._attempt_count += 1
            again = replace(request, repeated=self._in_doubt)
            workload.after_ms(
                10 + self.rng.below(200),
                lambda: workload.send(self, workload.any_node(self.number, self.rng), again, None),
            )
            return
        if not self._in_doubt:
            now_us = workload.now_us
            history[self._operation_index] = replace(
                history[self._operation_index], completed_us=now_us, outcome=FAILED
            )
        self.schedule_request()


def _condition_holds(condition: int, expected: Value, found: Value) -> bool:
    """True if a conditional write should have succeeded on the value `found`.

    `IF_UNCHANGED` may rightly fail on an absent key, which may have been written and deleted since the context was
    read.
    """
    if condition == IF_UNCHANGED:
        return found is not None and found == expected
    return (found is None) == (condition == IF_ABSENT)


def _as_failed_condition(operation: Operation) -> Operation:
    """Return the register operation for a conditional write that was refused, although the returned value meets its
    condition. That happens when a retry repeats the refusal of an earlier attempt, which found another value."""
    if operation.expected is SOMETHING:
        return replace(operation, kind=READ, value=None, outcome=OK)
    return replace(operation, outcome=OK, swapped=False)


def check_registers(history: RegisterHistory) -> tuple[list[Violation], dict[str, int]]:
    """Check that every register is linearizable. Also returns the number of keys with each verdict."""
    violations, counts = [], dict.fromkeys((LINEARIZABLE, NOT_LINEARIZABLE, UNDECIDED), 0)
    for storage_key, operations in history.by_key.items():
        judgement = search(operations, STATES_MAX)
        counts[judgement.verdict] += 1
        if judgement.verdict == NOT_LINEARIZABLE:
            violations.append(Violation(CHECK_NAME, f"{storage_key!r} is not linearizable: {judgement.explanation}"))
    return violations, counts
