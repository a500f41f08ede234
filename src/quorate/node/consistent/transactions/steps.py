"""Sends the steps of transactions. Each step is a put, so it reaches the key's proposer like any other write."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.limits import FAN_OUT_REQUESTS_MAX
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record_types import Context
from quorate.net.waits import Wait, pause, together
from quorate.node.common.context import NodeContext
from quorate.values.intent_types import Intent, KeyName, Step
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import ABORTED, COMMITTED, OPEN

Answer = PutResult | Failure
_VERDICTS: Final = {(verdict,): verdict for verdict in (OPEN, COMMITTED, ABORTED)}
_REPEATS_MAX: Final = 10
_REPEAT_AFTER_MS: Final = 20


def send(node: NodeContext, request: PutRequest) -> Wait[Answer]:
    return Wait(partial(node.put, request))


async def send_some(node: NodeContext, requests: Sequence[PutRequest], insists: bool) -> list[Answer]:
    """Send the requests concurrently. With `insists`, retry those that an overloaded node has refused."""
    if len(requests) == 1:
        answers = [await send(node, requests[0])]
    else:
        answers = await together([send(node, request) for request in requests])
    for _ in range(_REPEATS_MAX if insists else 0):
        shed = [at for at, one in enumerate(answers) if isinstance(one, Failure) and one.kind == "overloaded"]
        if not shed:
            break
        await pause(node.ports, _REPEAT_AFTER_MS)
        for at, answer in zip(shed, await together(send(node, requests[at]) for at in shed), strict=True):
            answers[at] = answer
    return answers


async def send_to_all(node: NodeContext, keys: Sequence[KeyName], step: Step, timeout_ms: int = 0) -> bool:
    """Send a step to each key, and return True if none failed. Keys in always-writable buckets are skipped."""
    keys = [key for key in keys if node.view.bucket(key[0]).serialised]
    all_done = True
    for at in range(0, len(keys), FAN_OUT_REQUESTS_MAX):
        chunk = [PutRequest(*key, timeout_ms=timeout_ms, step=step) for key in keys[at : at + FAN_OUT_REQUESTS_MAX]]
        answers = await send_some(node, chunk, all_done and len(keys) > FAN_OUT_REQUESTS_MAX)
        all_done = all_done and Failure not in map(type, answers)
    return all_done


async def ask_primary(node: NodeContext, intent: Intent, action: int) -> int | None:
    """Ask the key that decides `intent` whether its transaction is `OPEN`, `COMMITTED` or `ABORTED`. None on
    failure."""
    request = PutRequest(*intent.primary, context=Context(intent.version), step=Step(action, intent.transaction))
    answer = await send(node, request)
    return None if isinstance(answer, Failure) else _VERDICTS.get(answer.outcomes)  # type: ignore[arg-type]
