"""docs/reference/http.md, generated from the tables of routes and problems."""

from typing import Final

from tools.reference.markdown import document, table

from quorate.api.http.problems import PROBLEMS, TYPE_PREFIX
from quorate.api.http.routes import ROUTES

_CHANGES: Final = """
## Change the cluster

A change takes two requests. The first, such as `POST /v1/cluster/join` with `{"node": "n4"}`, returns a plan
and changes nothing. To start the change, repeat the request with the plan's `id` as `commit`. A refusal gets 409.

Under `quorate up`, the `action` of a fault is `pause`, `resume`, `kill`, `start`, `cut` or `heal`.
Send the body `{}` to another node.
"""
_ERRORS: Final = f"""
## Errors

Errors are `application/problem+json` documents (RFC 9457). `type` is `{TYPE_PREFIX}` followed by a kind, and `detail`
gives the cause and the next step. `instance` is the request's id in the node's log. Send `X-Request-Id` to choose it.
"""


def page() -> str:
    """The text of docs/reference/http.md."""
    return document(
        "HTTP calls",
        "[HTTP](../build/http.md) has examples, and `GET /openapi.json` has every parameter and document.",
        table(("call", "purpose"), [(f"`{route.method} {route.path}`", route.summary) for route in ROUTES]),
        _CHANGES,
        _ERRORS,
        table(
            ("kind", "status", "meaning"),
            [(f"`{kind}`", str(status), f"{title}.") for kind, (status, title) in PROBLEMS.items()],
        ),
    )
