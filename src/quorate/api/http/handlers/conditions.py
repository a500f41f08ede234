"""Conditional writes (RFC 9110, §13).

The store checks one condition for each write: present, absent or unchanged. HTTP allows more complex conditions, so the
first attempt uses a store condition that is at least as strict as the request's. If that fails, the HTTP conditions are
evaluated on the value that the store returns, and the next attempt requires that value to be unchanged.

The entity tag of a write, and that of a read in a `conflicts=none` bucket, is a context in quotes (`condition_tag`).
Other tags must be compared with a read first.

A write whose conditions are not met gets a 412 with the current value, which saves the client a read.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from aiohttp import web
from multidict import CIMultiDict

from quorate.api.http.bodies import send
from quorate.api.http.call import Call
from quorate.api.http.handlers.siblings import condition_tag, documents_of, header_token, tag_of_read
from quorate.api.http.preconditions import Tags, is_unchanged
from quorate.api.http.problems import PROBLEM_TYPE, Problem, overloaded
from quorate.base.errors import CallerError
from quorate.data.typed import typed_reads
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import Context, Sibling
from quorate.values.elements.changes import IF_ABSENT, IF_PRESENT, IF_UNCHANGED
from quorate.values.requests import NO_VERSION
from quorate.values.versions.context_tokens import decode_context

CONDITION_HEADERS: Final = ("If-Match", "If-None-Match", "If-Unmodified-Since")
ATTEMPTS_MAX: Final = 8


def is_conditional(call: Call) -> bool:
    """True if the write has a condition. Raises `Problem` if its conditions cannot be checked."""
    options = call.options
    if not options or all(options.get(name) is None for name in CONDITION_HEADERS):
        return False
    if "Quorate-Context" in options:
        _refuse_condition("send either Quorate-Context or an If-… condition, not both")
    if all(name in options for name in ("If-Match", "If-None-Match", "Quorate-Operation")):
        _refuse_condition("with Quorate-Operation, send either If-Match or If-None-Match, not both")
    return True


def has_entity_tag(call: Call) -> bool:
    """True if If-Match names the version that the write replaces."""
    match: Tags | None = call.options.get("If-Match")
    return match is not None and not match.wildcard


async def write_if_met(call: Call, write: Callable[[int, Context | None], Awaitable[PutResult]]) -> PutResult:
    """Call `write(condition, context)` until the write is done, or the request's conditions are known to fail. In that
    case, the result's `before` is the key's current value."""
    match: Tags | None = call.options.get("If-Match")
    result = None
    if match is None:
        result = await write(IF_ABSENT, None)
    elif "If-None-Match" not in call.options:
        result = await _write_if_match(match, write)
    if result is None:
        found = await call.perform(lambda session: typed_reads.get_whole(session, call.key))
        result = PutResult(found.context, 0, done=False, before=found)
        if not (call.uses_consensus or _preconditions_hold(call, found)):
            # The read may lack a majority, or show this request's own earlier attempt. A write finds out both.
            result = await write(IF_UNCHANGED, Context(NO_VERSION))
    for _ in range(ATTEMPTS_MAX):
        if result.done or result.before is None or not _preconditions_hold(call, result.before):
            return result
        result = await (
            write(IF_UNCHANGED, result.before.context) if siblings_of(result.before) else write(IF_ABSENT, None)
        )
    if result.done:
        return result
    raise overloaded("other clients keep changing the key; try again", 0)


async def _write_if_match(
    match: Tags, write: Callable[[int, Context | None], Awaitable[PutResult]]
) -> PutResult | None:
    """Write if the key matches If-Match. Uses the first entity tag that is a valid context for the key, and returns
    None if there is no such tag."""
    if match.wildcard:
        return await write(IF_PRESENT, None)
    for tag in match.strong:
        try:
            return await write(IF_UNCHANGED, decode_context(tag.encode("latin-1")))
        except CallerError:
            continue
        except Problem as problem:
            if problem.kind != "bad-request":
                raise
    return None


def _preconditions_hold(call: Call, found: GetResult) -> bool:
    options, siblings = call.options, siblings_of(found)
    tags = _tags_of(call, found.context, siblings) if siblings else [None]
    modified_ms = max([sibling.time >> 16 for sibling in siblings], default=0)
    match, since_s = options.get("If-Match"), options.get("If-Unmodified-Since")
    if not any(is_unchanged(match, since_s, tag, modified_ms) for tag in tags):
        return False
    return not any(map(options.get("If-None-Match", Tags()).match_weakly, tags))


def _tags_of(call: Call, context: Context, siblings: list[Sibling]) -> Sequence[str | None]:
    """The entity tags that a read and a write have given these values."""
    token = header_token(call, context)
    return [tag_of_read(call, context, token, siblings), condition_tag(call, context, token)]


def refuse_ignored_fields(call: Call) -> None:
    """Raise `Problem` if a write has a condition or a range that its route would silently ignore."""
    headers = call.request.headers
    if "Content-Range" in headers:
        detail = "partial writes (Content-Range) are not supported; send the whole value"
        raise Problem("bad-request", detail, close=True, outcome="not done")
    for name in CONDITION_HEADERS:
        if name in headers and name not in call.options:
            _refuse_condition(f"{name} works only for a PUT or DELETE of a key. {_advice_without_condition(call)}")


def _advice_without_condition(call: Call) -> str:
    last_segment = call.request.raw_path.partition("?")[0].removesuffix("/").rpartition("/")[2]
    if call.path.get("key") or last_segment not in ("keys", "transaction"):
        return "Read the key, and PUT it with If-Match"
    if last_segment == "keys":
        return "A POST to a bucket's keys always creates a new key, so remove the header"
    return "Put a transaction's conditions in its body"


def _refuse_condition(detail: str) -> None:
    raise Problem("no-compare-and-set", detail, close=True, outcome="not done")


async def precondition_problem(call: Call, before: GetResult) -> web.StreamResponse:
    """The 412 response to a write whose condition is not met. It includes the key's current value, `before`."""
    token, siblings = header_token(call, before.context), siblings_of(before)
    problem = Problem(
        "condition-not-met",
        "the key's value has changed; `siblings` has the current one" if siblings else "the key does not exist",
        outcome="not done",
        context=token,
        siblings=documents_of(siblings),
    )
    headers = CIMultiDict({"Content-Type": PROBLEM_TYPE, "Cache-Control": "no-store", "Quorate-Context": token})
    return await send(call, problem.status, headers, problem.body(call.request_id))
