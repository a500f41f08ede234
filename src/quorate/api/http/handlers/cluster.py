"""Handlers that report the state and activity of the cluster."""

from __future__ import annotations

from aiohttp import web

from quorate.api.http.call import Call, await_callback, await_or_raise, json_response
from quorate.api.http.problems import Problem
from quorate.interface.reports.activity import Activity
from quorate.interface.reports.documents import RingDocument, hints_document, tasks_document
from quorate.metadata.contents import read_ring


async def get_cluster(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.status)).document)


async def get_ring(call: Call) -> web.StreamResponse:
    ring = read_ring(call.store.ring())
    return json_response(
        RingDocument(ring.cluster_id, ring.version, ring.partitions, ring.members, ring.owners, ring.further)
    )


async def get_staleness(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.staleness, call.options.get("bucket", b""))).document)


async def get_members(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.members)).document)


async def get_transfers(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.transfers)).document)


async def get_repair(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.repair_status)).document)


async def get_hints(call: Call) -> web.StreamResponse:
    return json_response(hints_document((await await_or_raise(call.store.admin.status)).document))


async def get_tasks(call: Call) -> web.StreamResponse:
    return json_response(tasks_document((await await_or_raise(call.store.admin.status)).document))


async def get_where(call: Call) -> web.StreamResponse:
    return json_response((await await_or_raise(call.store.admin.where, call.path["bucket"], call.path["key"])).document)


async def get_top(call: Call) -> web.StreamResponse:
    return json_response(await await_callback(_require_activity(call).top))


async def get_usage(call: Call) -> web.StreamResponse:
    return json_response(await await_callback(_require_activity(call).usage))


async def get_history(call: Call) -> web.StreamResponse:
    return json_response(await await_callback(_require_activity(call).history, call.options.get("since_ms", 0)))


def _require_activity(call: Call) -> Activity:
    if call.server.activity is None:
        raise Problem("unavailable", "this node does not record a history of its metrics", {"Retry-After": "1"})
    return call.server.activity
