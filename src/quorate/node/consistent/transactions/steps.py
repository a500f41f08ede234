"""Sends the steps of transactions. Each step is a put, so it reaches the key's proposer like any other write."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, islice
from typing import Final

from quorate.base.admission.fan_out_window import FanOutWindow
from quorate.base.failure import Code, Failure
from quorate.base.limits import FAN_OUT_BYTES_MAX, FAN_OUT_REQUESTS_MAX, FAN_OUT_WIDE_REQUESTS_MAX
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record_types import Context
from quorate.net.waits import Wait, concurrently, pause, together
from quorate.node.common.context import NodeContext
from quorate.values.intent_types import Intent, KeyName
from quorate.values.request_parts import condition_of, step_of, value_bytes_of
from quorate.values.requests import DataWrite, TransactionStep, WriteRequest
from quorate.values.step_types import Apply, Discard, KeyStep, VerdictStep
from quorate.values.transactions.protocol import ABORTED, COMMITTED, OPEN

StepResult = PutResult | Failure
_VERDICT_BY_OUTCOMES: Final = {(verdict,): verdict for verdict in (OPEN, COMMITTED, ABORTED)}
_ITEMS_PER_STEP: Final = 2_048
_REQUESTS_PER_STEP: Final = 256
_REPEATS_MAX: Final = 10
_REPEAT_AFTER_MS: Final = 20


def send(node: NodeContext, request: WriteRequest) -> Wait[StepResult]:
    """Send one step of a transaction, and wait for its result."""
    return Wait(partial(node.put, request))


async def convert_in_slices[T, U](
    node: NodeContext, items: Sequence[T], convert: Callable[[Sequence[T]], Iterable[U]]
) -> list[U]:
    """Apply `convert` to each slice of a list, and concatenate the results. Other requests run between the slices."""
    converted: list[U] = []
    for at in range(0, len(items), _ITEMS_PER_STEP):
        if at:
            await pause(node.ports, 0)
        converted += convert(items[at : at + _ITEMS_PER_STEP])
    return converted


def keys_per_chunk(writes: Sequence[DataWrite]) -> int:
    """Return the most `writes` to send at a time. Too many large values together would overload the leader."""
    size_bytes = sum([value_bytes_of(write) for write in writes])
    return max(1, min(FAN_OUT_WIDE_REQUESTS_MAX, FAN_OUT_BYTES_MAX * len(writes) // max(1, size_bytes)))


def in_chunks[T](node: NodeContext, items: Iterable[T], keys_max: int) -> Iterator[list[T]]:
    """Divide `items` into chunks that fit a `FanOutWindow`. The caller completes each before it takes the next."""
    left, window = iter(items), FanOutWindow(node.ports.clock, node.pressure)
    while chunk := list(islice(left, min(window.size, keys_max))):
        yield chunk
        window.on_ended(len(chunk))


async def _send_after(node: NodeContext, iterations: int, requests: Sequence[WriteRequest]) -> list[StepResult]:
    """Let other requests run for some iterations of the event loop, and then send `requests` concurrently."""
    for _ in range(iterations):
        await pause(node.ports, 0)
    return await together([send(node, request) for request in requests])


async def send_some(node: NodeContext, requests: Sequence[WriteRequest], retries: bool) -> list[StepResult]:
    """Send the requests concurrently. With `retries`, retry through an overload or a change of leader."""
    if len(requests) == 1:
        answers = [await send(node, requests[0])]
    else:
        parts = enumerate(batched(requests, _REQUESTS_PER_STEP, strict=False))
        answered = await concurrently([_send_after(node, iterations, part) for iterations, part in parts])
        answers = [answer for part in answered for answer in part]
    for repeat in range(1, _REPEATS_MAX + 1 if retries else 0):
        failed = [at for at, one in enumerate(answers) if isinstance(one, Failure) and _may_repeat(requests[at], one)]
        if not failed:
            break
        await pause(node.ports, repeat * _REPEAT_AFTER_MS)
        for at, answer in zip(failed, await together(send(node, requests[at]) for at in failed), strict=True):
            answers[at] = answer
    return answers


def _may_repeat(request: WriteRequest, failure: Failure) -> bool:
    """True if a failed step may be sent again. An unconditional intent that may have arrived must not be: a late copy
    could be stored and applied a second time."""
    if failure.kind not in ("unknown", "unavailable") or failure.code is Code.BUCKET_REPLACED:
        return failure.kind == "overloaded"
    return bool(condition_of(request)) or type(step_of(request)) in (Apply, Discard)


async def send_to_all(
    node: NodeContext,
    keys: Sequence[KeyName],
    step: KeyStep,
    timeout_ms: int = 0,
    chunk_keys: int = FAN_OUT_REQUESTS_MAX,
) -> bool:
    """Send a step to each key, and return True if none failed. Keys in always-writable buckets are skipped."""
    all_done = True
    unpaused_count = 0
    for some in in_chunks(node, keys, chunk_keys):
        names = [key for key in some if node.view.bucket(key[0]).uses_consensus]
        chunk = [TransactionStep(*key, step, timeout_ms=timeout_ms) for key in names]
        answers = await send_some(node, chunk, all_done and len(keys) > len(some))
        all_done = all_done and Failure not in map(type, answers)
        unpaused_count += len(some)
        if unpaused_count >= _ITEMS_PER_STEP:
            unpaused_count = 0
            await pause(node.ports, 0)  # A refusal returns immediately, so pause to let other requests run.
    return all_done


async def ask_primary(node: NodeContext, intent: Intent, question: type[VerdictStep]) -> int | None:
    """Ask the key that decides `intent` whether its transaction is `OPEN`, `COMMITTED` or `ABORTED`. None on
    failure."""
    request = TransactionStep(*intent.primary, question(intent.transaction), context=Context(intent.version))
    answer = await send(node, request)
    return None if isinstance(answer, Failure) else _VERDICT_BY_OUTCOMES.get(answer.outcomes)  # type: ignore[arg-type]


def in_live_epoch(node: NodeContext, key: KeyName) -> KeyName:
    """Add the bucket's current epoch (`metadata.bucket_epochs`) to its name in `key`.

    If the bucket is replaced later, the transaction's steps still refer to the old keys.
    """
    view = node.view
    return (view.bucket_epochs.live(key[0]), key[1]) if view.has_bucket_epochs else key
