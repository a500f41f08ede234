"""Runs the operators' calls (`interface.calls`) for HTTP requests."""

from typing import Any

from aiohttp import web

from quorate.api.admin.caller import Caller
from quorate.api.admin.dispatch import perform
from quorate.api.http.call import Call, json_response
from quorate.api.http.problems import problem_of_failure
from quorate.base.failure import Failure
from quorate.data.session import Session
from quorate.interface.calls.call import AdminCall
from quorate.interface.reports.reply import document_of


def caller_of(request: Call, session: Session) -> Caller:
    return Caller(request.store, session, request.connection.address, request.server.logins)


async def make_call[R](request: Call, call: AdminCall[R], refused: str = "refused") -> R:
    """Raises `Problem`. `refused` is its kind if the cluster's state does not allow the call."""

    async def operation(session: Session) -> list[R | Failure]:
        # The list keeps `Call.perform` from raising a refusal as a bad request.
        return [await perform(call, caller_of(request, session))]

    (result,) = await request.perform(operation)
    if isinstance(result, Failure):
        raise problem_of_failure(result, refused)
    return result


async def serve_route(kind: type[AdminCall[Any]], request: Call) -> web.StreamResponse:
    """The handler of the route that the call `kind` declares."""
    refused = "bad-request" if request.request.method in ("GET", "HEAD") else "refused"
    return json_response(document_of(await make_call(request, kind(**request.path, **request.options), refused)))
