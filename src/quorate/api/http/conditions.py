"""Conditions of writes: `If-Match` and `If-None-Match: *`, in buckets without conflicts.

There, the entity tag of a value is its context in quotes: whoever has read a value can replace exactly this one. A
write whose condition is not met gets 412, with what the key holds now, so that the writer can decide again without
another read.

Times (If-Unmodified-Since) are refused: two values may have been put within one second.
"""

from __future__ import annotations

from typing import Final

from aiohttp import web
from multidict import CIMultiDict

from quorate.api.http.call import Call
from quorate.api.http.problems import PROBLEM_TYPE, Problem
from quorate.api.http.siblings import documents_of, send
from quorate.core.buckets import needs_serialised
from quorate.core.causality.context import encode_context
from quorate.core.record import Context
from quorate.core.store import GetResult
from quorate.data.keys import condition_of_context
from quorate.data.typed_values import siblings_of

CONDITIONS: Final = ("If-Match", "If-None-Match")
_TIMES: Final = ("If-Unmodified-Since", "If-Modified-Since")


def condition_of(call: Call) -> tuple[int, Context | None]:
    """The condition of a write, and the context that it is about, or that the writer has seen. Raises a `Problem`."""
    for name in _TIMES:
        if name in call.request.headers:
            _refuse(f"{name} cannot tell two writes of one second apart; send If-Match with the value's ETag")
    options = call.options
    given = [options[name] for name in CONDITIONS if name in options]
    if not given:
        seen: Context | None = options.get("Quorate-Context")
        return condition_of_context(call.store, call.path["bucket"], seen), seen
    if len(given) > 1 or "Quorate-Context" in options:
        _refuse("If-Match, If-None-Match and Quorate-Context exclude each other on a write; send one of them")
    if not call.has_conditions and call.store.serves:  # Else the store refuses the write as unavailable.
        _refuse(needs_serialised(call.path["bucket"]))
    condition, context = given[0]
    return condition, context


def refuse_conditions(call: Call) -> None:
    """Raise a `Problem` if a write that takes no conditions has one."""
    for name in (*CONDITIONS, *_TIMES):
        if name in call.request.headers:
            _refuse(f"{name} is for writes of a whole value; read the key, and PUT it with If-Match")


def _refuse(detail: str) -> None:
    raise Problem("no-compare-and-set", detail, close=True, outcome="not done")


async def unmet(call: Call, before: GetResult) -> web.StreamResponse:
    """The answer to a write that was not done, since the key holds `before`."""
    token, siblings = encode_context(before.context), siblings_of(before)
    problem = Problem(
        "condition-not-met",
        "the key has another value now, which is in `siblings`" if siblings else "the key does not exist",
        outcome="not done",
        context=token,
        siblings=documents_of(siblings),
    )
    headers = CIMultiDict({"Content-Type": PROBLEM_TYPE, "Cache-Control": "no-store", "Quorate-Context": token})
    return await send(call, problem.status, headers, problem.body(call.request_id))
