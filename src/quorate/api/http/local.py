"""/v1/local: faults on purpose, where the nodes of a cluster run on one machine under `quorate up`."""

from __future__ import annotations

from typing import Any, cast

import msgspec
from aiohttp import web

from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, answer_of, json_answer
from quorate.api.http.problems import Problem
from quorate.node.reports.local_control import LocalAction, LocalNodes, LocalRefusal


class EmptyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Nothing but the path says what is wanted."""


_KINDS = {"unknown": "not-found", "refused": "refused", "unavailable": "unavailable"}


async def get_local(call: Call) -> web.StreamResponse:
    control = call.server.local
    if control is None:
        return json_answer(LocalNodes([]))
    return json_answer(await _local_answer(control.nodes))


async def act(call: Call) -> web.StreamResponse:
    await read_document(call, EmptyRequest)
    control = call.server.local
    if control is None:
        raise Problem("not-found", "only nodes that were started by `quorate up` support this")
    action = cast(LocalAction, call.path["action"])
    return json_answer(await _local_answer(control.act, call.path["node"], action))


async def _local_answer(operation: Any, *arguments: Any) -> LocalNodes:
    result: LocalNodes | LocalRefusal = await answer_of(operation, *arguments)
    if isinstance(result, LocalRefusal):
        headers = {"Retry-After": "1"} if result.kind == "unavailable" else {}
        raise Problem(_KINDS[result.kind], result.message, headers)
    return result
