"""Handlers for the nodes of `quorate up`: inject faults, and look at every side of a partition.

The dashboard may contact only the node that served it. So that node passes requests on to the HTTP ports of members
that are cut off from it, with the caller's credentials.
"""

from collections.abc import Collection
from typing import Any, Final, cast
from urllib.parse import quote

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout, web

from quorate.api.http.bodies import read_document
from quorate.api.http.call import JSON_TYPE, Call, await_callback, json_response
from quorate.api.http.handlers.admin import make_call
from quorate.api.http.handlers.commands import CommandsRequest
from quorate.api.http.problems import Problem
from quorate.interface.calls.reports import LocateKey, ShowStatus
from quorate.interface.local_control import LocalAction, LocalControl, LocalNodes, LocalRefusal
from quorate.interface.reports import key_copies, network
from quorate.interface.reports.documents import ClusterDocument, WhereDocument
from quorate.interface.reports.reply import read_reply
from quorate.metadata.workers import named_hosts

_PROBLEMS_BY_REFUSAL: Final = {"unknown": "not-found", "refused": "refused", "unavailable": "unavailable"}
_LOOK_TIMEOUT_S: Final = 3.0
_COMMANDS_TIMEOUT_S: Final = 10.0
_SIDES_ASKED_MAX: Final = 8
_COPIES_FOR_WIPE_MIN: Final = 3


class EmptyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An empty body. The path names the action."""


async def get_nodes(call: Call) -> web.StreamResponse:
    control = call.server.local
    return json_response(LocalNodes([]) if control is None else await _call_supervisor(control.nodes))


async def inject_fault(call: Call) -> web.StreamResponse:
    await read_document(call, EmptyRequest)
    control, action = _require_control(call), cast(LocalAction, call.path["action"])
    if action == "wipe":
        status = await make_call(call, ShowStatus())
        if reason := _obstacle_to_wipe(status):
            raise Problem("refused", f"wiping a disk could lose data, because {reason}")
    return json_response(await _call_supervisor(control.act, call.path["node"], action))


def _obstacle_to_wipe(status: ClusterDocument) -> str:
    """Return why the other nodes may not hold everything that one of them holds, or ""."""
    if len(named_hosts(status.members)) < _COPIES_FOR_WIPE_MIN:
        return f"the cluster has fewer than {_COPIES_FOR_WIPE_MIN} nodes"
    for quorum in status.network.quorums:
        if quorum.n < _COPIES_FOR_WIPE_MIN:
            return f"n is only {quorum.n} in {quorum.buckets}"
    for member in status.members:
        report = member.report
        if (
            report.state != "up"
            or report.not_ready_because
            or report.cannot_vote_because
            or report.partitions_being_filled
        ):
            return f"{member.name} is not ready. Try again when `quorate status` shows no problem"
        if report.hints.homes or report.change_in_progress:
            return "hints or a change are still on their way. Try again in a moment"
    return ""


async def get_cluster(call: Call) -> web.StreamResponse:
    nodes = await _call_supervisor(_require_control(call).nodes)
    status = await make_call(call, ShowStatus())
    others: list[ClusterDocument] = []
    reached = _answering_members(status)
    for name in _running_nodes(nodes, reached):
        if name not in reached and (other := await _look_at(call, name, "/v1/cluster", ClusterDocument)):
            others.append(other)
            reached |= _answering_members(other)
    stopped = [node.name for node in nodes.nodes if node.state == "ended"]
    return json_response((network.join_sides(status, others, stopped) if others or stopped else status).document)


def _answering_members(status: ClusterDocument) -> set[str]:
    return {one.name for one in status.members if one.report.state != "unreachable"}


async def get_where(call: Call) -> web.StreamResponse:
    nodes = await _call_supervisor(_require_control(call).nodes)
    document = await make_call(call, LocateKey(**call.path), "bad-request")
    path = "/v1/where/" + "/".join(quote(part, safe="") for part in call.key)
    for name in _running_nodes(nodes, document.sides[0]):
        other = (
            None if any(name in side for side in document.sides) else await _look_at(call, name, path, WhereDocument)
        )
        if other and other.key == document.key:
            document = key_copies.join_sides(document, [other])
    return json_response(document)


async def run_commands(call: Call) -> web.StreamResponse:
    request = await read_document(call, CommandsRequest)
    _require_control(call)
    name = call.path["node"]
    try:
        return await _pass_on(call, name, "/v1/commands", msgspec.json.encode(request), _COMMANDS_TIMEOUT_S)
    except ClientError, TimeoutError:
        raise Problem("outcome-unknown", f"{name} did not answer, and may have run the commands") from None


def _running_nodes(nodes: LocalNodes, reached: Collection[str]) -> list[str]:
    names = [node.name for node in nodes.nodes if node.state in ("running", "cut") and node.name not in reached]
    return names[:_SIDES_ASKED_MAX]


async def _look_at[R](call: Call, name: str, path: str, kind: type[R]) -> R | None:
    """Return the document at `path` on the member `name`, or None if it sends none."""
    try:
        response = await _pass_on(call, name, path, None, _LOOK_TIMEOUT_S)
    except ClientError, TimeoutError, Problem:
        return None
    return read_reply(kind, msgspec.json.decode(cast(bytes, response.body))) if response.status == 200 else None


async def _pass_on(call: Call, name: str, path: str, body: bytes | None, timeout_s: float) -> web.Response:
    address = next((member.http_address for member in call.store.ring().members if member.name == name), None)
    if address is None:
        raise Problem("not-found", "no member has this name. GET /v1/cluster/members lists them")
    headers = {"Content-Type": JSON_TYPE}
    if "Authorization" in call.request.headers:
        headers["Authorization"] = call.request.headers["Authorization"]
    method, url = "GET" if body is None else "POST", f"http://{address}{path}"
    async with (
        ClientSession(timeout=ClientTimeout(total=timeout_s)) as session,
        session.request(method, url, data=body, headers=headers, allow_redirects=False) as response,
    ):
        passed = {
            "Content-Type": response.content_type,
            "Cache-Control": "no-store",
            "X-Content-Type-Options": "nosniff",
        }
        return web.Response(status=response.status, body=await response.read(), headers=passed)


def _require_control(call: Call) -> LocalControl:
    if call.server.local is None:
        raise Problem("not-found", "only nodes that were started by `quorate up` support this")
    return call.server.local


async def _call_supervisor(operation: Any, *arguments: Any) -> LocalNodes:
    result: LocalNodes | LocalRefusal = await await_callback(operation, *arguments)
    if isinstance(result, LocalRefusal):
        headers = {"Retry-After": "1"} if result.kind == "unavailable" else {}
        raise Problem(_PROBLEMS_BY_REFUSAL[result.kind], result.message, headers)
    return result
