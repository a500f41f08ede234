"""Honours `Quorate-Operation` for writes whose records cannot store an id: increments, cells, transactions and edits.

The node that ran the first attempt remembers its outcome for a while. Any other node knows a retry only by its
`Quorate-Retry-Age`. It runs that retry only if the write cannot take effect twice. Otherwise the outcome stays unknown.

Rejected: a replicated record of each id. Claiming it needs a majority, and an increment must work without one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Final

import msgspec
from aiohttp import web

from quorate.api.http.call import Call
from quorate.api.http.problems import Problem
from quorate.api.http.recent_writes import Done, Outcome
from quorate.base.errors import CallerError

_KEPT_BODY_BYTES_MAX: Final = 512
_DIGEST_BYTES: Final = 16
_MAY_HAVE_BEEN_DONE: Final = (500, 504)


async def run_once(
    call: Call,
    body: object,
    write: Callable[[], Awaitable[web.StreamResponse]],
    is_safe_to_repeat: Callable[[], Awaitable[bool]] | None = None,
) -> web.StreamResponse:
    """Run `write`, unless an earlier attempt at this request, which has the same `body`, may have done so."""
    operation = call.options.get("Quorate-Operation")
    if operation is None:
        return await write()
    request = (call.account.name, operation, call.request.method, list(call.path.values()), call.options.get("key"))
    digest = blake2b(repr(request).encode() + msgspec.msgpack.encode(body), digest_size=_DIGEST_BYTES).digest()
    recent = call.server.recent_writes
    earlier = recent.find(digest)
    if isinstance(earlier, Done):
        return web.Response(status=earlier.status, headers=earlier.headers, body=earlier.body)
    is_in_doubt = earlier is Outcome.UNKNOWN or (earlier is None and bool(call.options.get("Quorate-Retry-Age")))
    if is_in_doubt and not (is_safe_to_repeat and await is_safe_to_repeat()):
        detail = (
            "an earlier attempt may have been done, and this node cannot tell, so it did not repeat it; read the key"
        )
        raise Problem("outcome-unknown", detail, outcome="unknown")
    recent.record(digest, Outcome.UNKNOWN)
    try:
        response = await write()
    except (Problem, CallerError) as error:
        if not is_in_doubt and not (isinstance(error, Problem) and error.status in _MAY_HAVE_BEEN_DONE):
            recent.record(digest, Outcome.NOT_DONE)
        raise
    if isinstance(response, web.Response):
        sent = response.body
        if sent is None or (isinstance(sent, bytes) and len(sent) <= _KEPT_BODY_BYTES_MAX):
            recent.record(digest, Done(response.status, tuple(response.headers.items()), sent))
    return response
