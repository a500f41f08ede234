"""The cluster's hot keys, large keys, slow commands and history."""

from __future__ import annotations

from aiohttp import web

from quorate.api.arguments import integer_option
from quorate.api.http.call import Call, answer_of, json_answer
from quorate.api.http.parameters import Parameter
from quorate.api.http.problems import Problem
from quorate.node.reports.activity import Activity

_UNIX_MS_MAX = 1 << 53
SINCE_MS = Parameter(
    "since_ms",
    "query",
    "Only figures and events from this Unix time on, in milliseconds.",
    {"type": "integer", "minimum": 0, "maximum": _UNIX_MS_MAX},
    integer_option("since_ms", 0, _UNIX_MS_MAX, wording=""),
)


async def get_top(call: Call) -> web.StreamResponse:
    return json_answer(await answer_of(_activity(call).top))


async def get_history(call: Call) -> web.StreamResponse:
    return json_answer(await answer_of(_activity(call).history, call.options.get("since_ms", 0)))


def _activity(call: Call) -> Activity:
    if call.server.activity is None:
        raise Problem("unavailable", "this server does not record its activity", {"Retry-After": "1"})
    return call.server.activity
