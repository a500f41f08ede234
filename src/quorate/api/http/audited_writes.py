"""Passes the writes of HTTP requests to the audit log (`api.write_log`)."""

from collections.abc import Iterator
from http import HTTPStatus
from typing import Final

from quorate.api.http.call import Call, Response
from quorate.api.http.client_names import tool_of
from quorate.api.http.handlers.entries import requested_key
from quorate.api.http.handlers.entry_edits import EditRequest
from quorate.api.http.handlers.transactions import TransactionRequest, parse_key
from quorate.api.http.problems import Problem
from quorate.api.http.routing import Route
from quorate.api.write_log import Result, Write, Writer
from quorate.base.errors import CallerError
from quorate.data.keys import Key

_RESULTS_BY_STATUS: Final[dict[int, Result]] = {
    HTTPStatus.PRECONDITION_FAILED: Result.UNCHANGED,
    HTTPStatus.INTERNAL_SERVER_ERROR: Result.UNKNOWN,
    HTTPStatus.GATEWAY_TIMEOUT: Result.UNKNOWN,
}


async def run_audited_write(route: Route, call: Call) -> Response:
    """Run a request that needs the right to write, and log its keys with its result."""
    result = Result.UNKNOWN
    try:
        response = await route.handler(call)
        result = _RESULTS_BY_STATUS.get(response.status, Result.OK)
        return response
    except Problem as problem:
        result = _RESULTS_BY_STATUS.get(problem.status, Result.FAILED)
        raise
    except CallerError:
        result = Result.FAILED
        raise
    finally:
        if not call.is_repeat:
            writer = Writer(call.account, call.connection.address, tool_of(call.request.headers))
            writes = [Write(f"{route.method} {route.name}", key, result) for key in _written_keys(call)]
            call.server.logins.audit.writes.log(writer, writes, call.received_bytes())


def _written_keys(call: Call) -> Iterator[Key]:
    if isinstance(call.document, TransactionRequest):
        for write in call.document.writes:
            try:
                yield parse_key(call, write)
            except CallerError:
                return
    elif isinstance(call.document, EditRequest):
        yield requested_key(call)
    elif "key" in call.path:
        yield call.path["bucket"], call.path["key"]
