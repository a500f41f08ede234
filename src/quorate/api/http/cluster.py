"""The state of the cluster, to look at: as the commands of the terminal show it."""

from __future__ import annotations

from aiohttp import web

from quorate.api.http.call import Call, ask, json_answer
from quorate.dynamo.ring.metadata import read_ring
from quorate.node.reports.documents import RingDocument, hints_document


async def get_cluster(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.status)).document)


async def get_ring(call: Call) -> web.StreamResponse:
    ring = read_ring(call.store.ring())
    return json_answer(
        RingDocument(ring.cluster_id, ring.version, ring.partitions, ring.members, ring.owners, ring.further)
    )


async def get_staleness(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.staleness, call.options.get("bucket", b""))).document)


async def get_members(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.members)).document)


async def get_transfers(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.transfers)).document)


async def get_repair(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.repair_status)).document)


async def get_hints(call: Call) -> web.StreamResponse:
    return json_answer(hints_document((await ask(call.store.status)).document))


async def get_where(call: Call) -> web.StreamResponse:
    return json_answer((await ask(call.store.where, call.path["bucket"], call.path["key"])).document)
