"""Handlers for monitoring: liveness, readiness and metrics.

/healthz and /readyz need no password and accept any host name, because health probes are not configured with either.
Liveness shows only that the event loop runs: a node in read-only mode is alive, since a restart would not repair its
disk. Readiness shows whether clients should use this node or, with `?bucket=`, whether it can serve that bucket.

At a host's shared address, readiness and metrics cover all its workers.
"""

from typing import Literal

import msgspec
from aiohttp import web

from quorate.api.http.call import Call, await_callback, json_response, problem_response
from quorate.api.http.connection import ServerState
from quorate.api.http.problems import Problem
from quorate.interface.reports.usage import UsageTotals


class HealthDocument(msgspec.Struct, frozen=True):
    """The response to a health check that has passed."""

    status: Literal["ok"]


async def healthz(call: Call) -> web.StreamResponse:
    return json_response(HealthDocument("ok"))


async def readyz(call: Call) -> web.StreamResponse:
    probed = call.connection.host or call.store
    lacking = "this node is stopping" if call.server.closing else probed.unready_reason(call.options.get("bucket"))
    if lacking:
        # Return the problem instead of raising it, which would log every probe.
        return problem_response(Problem("unavailable", lacking, {"Retry-After": "1"}), call.request_id)
    return json_response(HealthDocument("ok"))


async def scrape_node(server: ServerState, with_usage: bool) -> tuple[str, bytes]:
    """Return the content type and text of this node's metrics. `with_usage` includes those of buckets and users."""
    usage = UsageTotals()
    if server.activity is not None and with_usage:
        usage = await await_callback(server.activity.usage_totals)
    return server.metrics(usage)


async def get_metrics(call: Call) -> web.StreamResponse:
    with_usage = call.account.user.may_monitor  # An application's user must not learn other teams' names.
    host = call.connection.host
    scrape = await (scrape_node(call.server, with_usage) if host is None else host.scrape(with_usage))
    if scrape is None:
        raise Problem("unavailable", "the host did not collect its workers' metrics in time", {"Retry-After": "1"})
    content_type, text = scrape
    headers = {"Content-Type": content_type, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return web.Response(body=text, headers=headers)
