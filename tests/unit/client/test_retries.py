"""The retry policy, without IO: which requests are retried, where and for how long, and which outcome is reported."""

from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError, OutcomeUnknown, Overloaded, QuorateError, Unavailable
from quorate.base.limits import (
    ATTEMPTS_PER_ROUND_MAX,
    REQUEST_TIMEOUT_MAX_MS,
    RETRY_DELAY_MAX_MS,
    RETRY_TOKENS_MAX,
    RETRY_TOKENS_PER_S,
)
from quorate.base.members import Member
from quorate.client.asynchronous_collections import Counter, Set
from quorate.client.blocking import finish
from quorate.client.policy.pauses import Pauses
from quorate.client.policy.retries import Operation, RetryBudget
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import bucket_command, get_command, put_command, read_command
from quorate.client.wire.protocol import MAY_BE_DONE, AttemptFailure, Command, FailureKind, Safety
from quorate.dynamo.ring.ring import Ring
from tests.support.project.sampling import examples

TIMEOUT_MS = 1_000


def router_of(nodes: int) -> Router[Node]:
    members = [
        Member(n, f"{n:032x}", f"n{n}", f"h{n}", "z", 1, "", f"127.0.0.1:{7400 + n}", "") for n in range(1, nodes + 1)
    ]
    router: Router[Node] = Router(Node)
    router.install(Ring("c" * 32, 1, members, [members[p % nodes].number for p in range(16)]))
    return router


def sample_put() -> Command:
    return put_command(b"carts", "alice", b"1", 10**18, None, None, None, None, None, False)


def sample_get() -> Command:
    return get_command(b"carts", "alice", None)


def start_operation(
    command: Command, nodes: int = 3, budget: RetryBudget | None = None
) -> tuple[Router[Node], Operation[Node]]:
    router = router_of(nodes)
    return router, Operation(router, budget or RetryBudget(), command, b"carts", TIMEOUT_MS, 0.0)


def make_failure(kind: FailureKind, retry_after_ms: int = 0) -> AttemptFailure:
    return AttemptFailure(kind, f"it was {kind.value}", retry_after_ms)


def next_attempt(operation: Operation[Node], now: float = 0.0) -> tuple[Node, float]:
    """Return the next node to ask, and the milliseconds to wait for it. There must be no pause before it."""
    node, limit_ms = operation.next(now)
    assert node is not None
    return node, limit_ms


def final_error(operation: Operation[Node], kinds: list[FailureKind], now: float = 1.0) -> QuorateError:
    """Return the final error of an operation whose attempts fail with `kinds` in order. The last kind repeats."""
    with pytest.raises(QuorateError) as caught:
        for index in range(1_000):
            node, limit_ms = operation.next(now)
            now += 1
            if node is None:
                now += limit_ms
            else:
                operation.failed(node, make_failure(kinds[min(index, len(kinds) - 1)]), limit_ms, now)
    return caught.value


def test_a_lost_read_is_retried_on_another_node() -> None:
    _, operation = start_operation(sample_get())
    first, attempt_ms = next_attempt(operation)
    operation.failed(first, make_failure(FailureKind.LOST), attempt_ms, 1.0)
    assert next_attempt(operation, 1.0)[0] is not first, "at once"


def test_a_lost_write_is_retried_unchanged_and_then_reported_as_unknown() -> None:
    command = sample_put()
    _, operation = start_operation(command)
    first, attempt_ms = next_attempt(operation)
    operation.failed(first, make_failure(FailureKind.LOST), attempt_ms, 1.0)
    assert command.payload(100, 0).count(b"%d" % 10**18) == 1
    error = final_error(operation, [FailureKind.UNAVAILABLE])
    assert isinstance(error, OutcomeUnknown), "a later 'not done' is no answer to the attempt that was lost"
    assert "127.0.0.1:740" in str(error)


def test_a_write_that_was_never_sent_is_reported_as_unavailable() -> None:
    _, operation = start_operation(sample_put())
    error = final_error(operation, [FailureKind.NOT_SENT])
    assert type(error) is Unavailable
    assert [str(error).count(f"127.0.0.1:740{n}") for n in (1, 2, 3)] == [1, 1, 1], "each reason is told once"


def test_a_write_without_an_operation_id_is_not_retried_once_it_was_sent() -> None:
    _, operation = start_operation(bucket_command(b"carts", {"n": 1}))
    node, attempt_ms = next_attempt(operation)
    with pytest.raises(OutcomeUnknown):
        operation.failed(node, make_failure(FailureKind.LOST), attempt_ms, 1.0)


def test_the_error_for_an_unknown_outcome_tells_the_caller_what_to_do_next() -> None:
    sent: list[Command] = []

    async def execute(command: Command, *_: object) -> int:
        sent.append(command)
        return 1

    calls: Any = SimpleNamespace(execute=execute)
    finish(Set(calls, b"b", "k").add("x"))
    finish(Counter(calls, b"b", "k").increment(1))
    advice = (r"retry\(\) sends it as a new write", "read the key before you repeat it")
    for command, words in zip(sent, advice, strict=True):
        _, operation = start_operation(command)
        node, attempt_ms = next_attempt(operation)
        with pytest.raises(OutcomeUnknown, match=words):
            operation.failed(node, make_failure(FailureKind.LOST), attempt_ms, 1.0)


def test_a_write_without_an_operation_id_is_retried_if_it_was_never_sent() -> None:
    _, operation = start_operation(bucket_command(b"carts", {"n": 1}))
    node, attempt_ms = next_attempt(operation)
    operation.failed(node, make_failure(FailureKind.NOT_SENT), attempt_ms, 1.0)
    assert next_attempt(operation, 1.0)[0] is not node


def test_a_refusal_ends_a_call_immediately_with_the_nodes_message() -> None:
    _, operation = start_operation(sample_put())
    node, attempt_ms = next_attempt(operation)
    with pytest.raises(CallerError, match="w=9 is above n=3"):
        operation.failed(node, hiredis.ReplyError("ERR w=9 is above n=3"), attempt_ms, 1.0)


def test_a_refusal_after_a_lost_attempt_is_reported_as_an_unknown_outcome() -> None:
    _, operation = start_operation(sample_put())
    assert isinstance(final_error(operation, [FailureKind.TIMED_OUT, FailureKind.REFUSED]), OutcomeUnknown)


def test_an_overloaded_node_is_avoided_for_the_time_that_it_requests() -> None:
    _, operation = start_operation(sample_put())
    node, attempt_ms = next_attempt(operation)
    reply = hiredis.ReplyError("OVERLOADED retry-after-ms=70 too many requests")
    operation.failed(node, reply, attempt_ms, 1.0)
    assert operation.next(1.0) == (None, 70)
    next_attempt(operation, 71.0)


def test_overload_that_lasts_until_the_deadline_is_reported_as_overload() -> None:
    _, operation = start_operation(sample_put())
    error = final_error(operation, [FailureKind.OVERLOADED])
    assert isinstance(error, Overloaded)


def test_overload_is_reported_immediately_if_the_retry_time_is_past_the_deadline() -> None:
    _, operation = start_operation(sample_put())
    node, attempt_ms = next_attempt(operation)
    operation.failed(node, hiredis.ReplyError("OVERLOADED retry-after-ms=5000"), attempt_ms, 1.0)
    with pytest.raises(Overloaded) as caught:
        operation.next(1.0)
    assert caught.value.retry_after_ms == 5000


@pytest.mark.parametrize("reply", [7, None, [], "status", hiredis.ReplyError("STRANGE what")])
def test_a_malformed_reply_to_a_write_is_never_reported_as_not_done(reply: object) -> None:
    command = sample_put()
    _, operation = start_operation(command, nodes=1)
    node, attempt_ms = next_attempt(operation)
    operation.failed(node, reply, attempt_ms, 1.0)
    with pytest.raises(OutcomeUnknown):
        operation.next(TIMEOUT_MS)


def test_a_call_retries_in_rounds_with_growing_pauses_until_its_deadline() -> None:
    _, operation = start_operation(sample_get(), nodes=2)
    pauses, asked_at = [], []
    now = 0.9
    with pytest.raises(Unavailable, match="within 1000 ms"):
        while True:
            node, limit_ms = operation.next(now)
            if node is None:
                pauses.append(limit_ms)
                now += limit_ms
            else:
                asked_at.append(now)
                operation.failed(node, make_failure(FailureKind.NOT_SENT), limit_ms, now)
    assert len(asked_at) == 2 * (len(pauses) + 1), "both nodes in each round"
    assert pauses[:4] == sorted(pauses[:4]) and pauses[0] >= 25
    assert 0.9 * TIMEOUT_MS < asked_at[-1] < TIMEOUT_MS, "the last round begins just before the deadline"


def test_retry_pauses_are_bounded_and_jittered() -> None:
    pauses = Pauses(REQUEST_TIMEOUT_MAX_MS)
    found = [pauses.next_ms(1_000.0 + index / 100) for index in range(100)]
    assert max(found) <= RETRY_DELAY_MAX_MS and min(found[6:]) >= RETRY_DELAY_MAX_MS / 2
    assert len(set(found[6:])) > 90


def test_a_call_pauses_after_a_bounded_number_of_attempts_in_a_large_cluster() -> None:
    _, operation = start_operation(sample_get(), nodes=100)
    for _ in range(ATTEMPTS_PER_ROUND_MAX):
        node, limit_ms = next_attempt(operation)
        operation.failed(node, make_failure(FailureKind.NOT_SENT), limit_ms, 0.0)
    assert operation.next(0.0)[0] is None


def test_a_write_that_got_unavailable_is_not_retried_on_suspected_nodes() -> None:
    router, operation = start_operation(sample_put())
    healthy, *others = router.nodes.values()
    for other in others:
        other.suspect(0.0)
    for _ in range(3):
        node, attempt_ms = next_attempt(operation)
        assert node is healthy, "a stopped node might do the write hours later"
        operation.failed(node, make_failure(FailureKind.UNAVAILABLE), attempt_ms, 1.0)
        assert operation.next(1.0)[0] is None


def test_no_attempt_begins_after_the_deadline() -> None:
    _, operation = start_operation(sample_put())
    with pytest.raises(Unavailable):
        operation.next(TIMEOUT_MS + 1.0)


def test_one_silent_node_leaves_enough_time_to_try_another() -> None:
    router, operation = start_operation(sample_put())
    for node in router.nodes.values():
        for _ in range(100):
            node.observe(5_000.0)
    _, attempt_ms = next_attempt(operation)
    assert attempt_ms <= TIMEOUT_MS / 2


def test_an_attempt_gets_the_whole_timeout_if_there_is_only_one_node() -> None:
    _, operation = start_operation(sample_put(), nodes=1)
    assert next_attempt(operation)[1] == TIMEOUT_MS


def test_a_cluster_wide_request_gets_half_the_timeout_per_attempt() -> None:
    _, operation = start_operation(read_command("KV.STATUS"))
    assert next_attempt(operation)[1] == TIMEOUT_MS / 2


def test_retries_are_limited_to_a_tenth_of_the_calls_in_the_long_run() -> None:
    budget = RetryBudget()
    burst = sum(budget.spend(0.0) for _ in range(10 * RETRY_TOKENS_MAX))
    assert burst == RETRY_TOKENS_MAX
    budget.calls += 1_000
    assert 99 <= sum(budget.spend(0.0) for _ in range(1_000)) <= 100
    assert sum(budget.spend(3_000.0) for _ in range(1_000)) == 3 * RETRY_TOKENS_PER_S, "and a trickle"


def test_a_retry_waits_for_a_budget_token_and_a_successful_call_returns_its_tokens() -> None:
    budget = RetryBudget()
    while budget.spend(0.0):
        pass
    _, waits = start_operation(sample_get(), budget=budget)
    _, first = start_operation(sample_get(), budget=budget)
    for operation in (waits, first):
        node, attempt_ms = next_attempt(operation)
        operation.failed(node, make_failure(FailureKind.NOT_SENT), attempt_ms, 0.0)
        node, attempt_ms = next_attempt(operation)
        operation.failed(node, make_failure(FailureKind.LOST), attempt_ms, 0.0)
        assert operation.next(0.0)[0] is None, "only what was not sent is retried for nothing"
    later = 1_000 / RETRY_TOKENS_PER_S
    node, _ = next_attempt(first, later)
    assert waits.next(later)[0] is None
    first.succeeded(node)
    next_attempt(waits, later)


@examples(30)
@given(
    kinds=st.lists(st.sampled_from(FailureKind), min_size=1, max_size=8),
    kind_of_call=st.sampled_from(["read", "put", "once"]),
    nodes=st.integers(1, 4),
)
def test_a_call_has_an_unknown_outcome_exactly_if_an_attempt_may_have_been_applied(
    kinds: list[FailureKind], kind_of_call: str, nodes: int
) -> None:
    """The attempts fail in a random sequence of ways."""
    command = {"read": sample_get(), "put": sample_put(), "once": bucket_command(b"carts", {"n": 1})}[kind_of_call]
    _, operation = start_operation(command, nodes=nodes)
    made: list[FailureKind] = []
    now = 0.0
    with pytest.raises(QuorateError) as caught:
        while True:
            node, limit_ms = operation.next(now)
            assert 0 < limit_ms <= TIMEOUT_MS - now
            if node is None:
                now += limit_ms
            else:
                made.append(kinds[len(made) % len(kinds)])
                now += 1
                operation.failed(node, make_failure(made[-1]), limit_ms, now)
    may_be_done = command.safety is not Safety.READ and any(kind in MAY_BE_DONE for kind in made)
    assert isinstance(caught.value, OutcomeUnknown) == may_be_done
    if command.safety is Safety.ONCE:
        assert not any(kind in MAY_BE_DONE for kind in made[:-1])


def test_a_call_that_times_out_reports_its_earlier_failure_instead_of_the_final_timeout() -> None:
    _, operation = start_operation(sample_put(), nodes=1)
    node, limit_ms = next_attempt(operation)
    operation.failed(node, AttemptFailure(FailureKind.NOT_SENT, "it belongs to another cluster"), limit_ms, 1.0)
    operation.failed(node, AttemptFailure(FailureKind.NOT_SENT, "no connection within 3 ms"), 3.0, TIMEOUT_MS)
    with pytest.raises(Unavailable, match="another cluster"):
        operation.next(TIMEOUT_MS)


@pytest.mark.parametrize("refusal_ms", [5, 130, 400])
def test_a_slowly_refused_change_of_settings_is_never_interrupted_by_the_deadline(refusal_ms: int) -> None:
    _, operation = start_operation(bucket_command(b"carts", {"conflicts": "none"}))
    now = 0.0
    with pytest.raises(Unavailable):
        while True:
            node, limit_ms = operation.next(now)
            now += limit_ms if node is None else min(limit_ms, refusal_ms)
            if node is not None:
                kind = FailureKind.UNAVAILABLE if refusal_ms <= limit_ms else FailureKind.TIMED_OUT
                operation.failed(node, make_failure(kind), limit_ms, now)


def test_an_error_gives_a_reason_once_with_all_nodes_that_gave_it() -> None:
    _, operation = start_operation(bucket_command(b"carts", {"r": 1}))
    addresses = set()
    for _ in range(2):
        node, limit_ms = operation.next(0)
        addresses.add(node.address)
        operation.failed(node, AttemptFailure(FailureKind.UNAVAILABLE, "no majority"), limit_ms, 0)
    with pytest.raises(Unavailable) as raised:
        operation.next(TIMEOUT_MS)
    assert str(raised.value).count("no majority") == 1
    assert len(addresses) == 2 and all(address in str(raised.value) for address in addresses)


@pytest.mark.parametrize("kind", [FailureKind.UNAVAILABLE, FailureKind.UNKNOWN])
def test_the_default_time_limit_grows_with_late_errors_and_returns_after_a_prompt_one(kind) -> None:
    command = sample_put()
    command.is_limit_default = True
    _, operation = start_operation(command)
    node, attempt_ms = next_attempt(operation)
    operation.failed(node, make_failure(kind), attempt_ms, attempt_ms)
    assert operation.remaining_ms(0.0) > TIMEOUT_MS
    node, next_ms = operation.next(attempt_ms)
    operation.failed(node, make_failure(kind), next_ms, attempt_ms + 1)
    assert operation.remaining_ms(0.0) == TIMEOUT_MS


@pytest.mark.parametrize(
    ("is_limit_default", "in_flight", "waited_ms", "heard_ms", "limit_ms"),
    [
        (True, 100, 0, 5.0, 5_000),
        (True, 0, 500, 5.0, 5_000),
        (True, 0, 0, 5.0, TIMEOUT_MS),
        (True, 100, 500, 0.0, TIMEOUT_MS),
        (False, 100, 500, 5.0, TIMEOUT_MS),
    ],
    ids=["crowded", "queued", "alone", "silent cluster", "own limit"],
)
@pytest.mark.parametrize("kind", [FailureKind.TIMED_OUT, FailureKind.OVERLOADED])
def test_the_default_time_limit_grows_once_in_a_burst_that_the_nodes_are_answering(
    kind, is_limit_default, in_flight, waited_ms, heard_ms, limit_ms
) -> None:
    command = sample_put()
    command.is_limit_default, command.waited_ms = is_limit_default, waited_ms
    _, operation = start_operation(command)
    node, attempt_ms = next_attempt(operation)
    node.in_flight, node.heard_ms = in_flight, heard_ms
    for now in (10.0, 20.0):
        operation.failed(node, make_failure(kind), attempt_ms, now)
    assert operation.remaining_ms(0.0) == limit_ms
