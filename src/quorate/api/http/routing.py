"""The types with which routes are declared, and the router that finds the route of a request.

A route declares its path, parameters, body and all its possible responses. Paths are matched by their undecoded
segments (see `parameters`), and a literal segment takes precedence over a parameter. HEAD is routed like GET.
"""

from __future__ import annotations

from typing import Any

import msgspec

from quorate.api.http.call import Handler
from quorate.api.http.parameters import Parameter
from quorate.api.http.problems import Problem


class Answer(msgspec.Struct, frozen=True):
    """A response that a route can give, for the OpenAPI document."""

    status: int
    description: str
    document: Any = None
    """The type of the response's JSON document, or None if it has none."""
    media: tuple[str, ...] = ()
    """The other media types that the body can have. `*/*` stands for the stored value's own type."""
    headers: tuple[str, ...] = ()


class Body(msgspec.Struct, frozen=True):
    """The request body that a route accepts."""

    description: str
    document: Any = None
    """The type of the JSON document, or None if the body can be any bytes."""


class Route(msgspec.Struct, frozen=True):
    """One method on one path, with its handler and its documentation."""

    method: str
    path: str
    """The path, in which `{name}` stands for a parameter."""
    name: str
    """The `operationId` in the OpenAPI document."""
    summary: str
    handler: Handler
    answers: tuple[Answer, ...]
    parameters: tuple[Parameter, ...] = ()
    body: Body | None = None
    group: str = ""
    open: bool = False
    """True if the route needs no password and accepts any host name, because it reveals no data."""

    @property
    def changes(self) -> bool:
        return self.method not in ("GET", "HEAD")


class Compiled(msgspec.Struct, frozen=True):
    """A route with its parameters grouped by where they appear in a request."""

    route: Route
    path: tuple[Parameter, ...]
    query: dict[str, Parameter]
    headers: tuple[Parameter, ...]


class _Branch:
    def __init__(self) -> None:
        self.named: dict[str, _Branch] = {}
        self.any: _Branch | None = None
        self.routes: dict[str, Compiled] = {}
        """The routes whose path ends at this branch, by method."""


class Router:
    def __init__(self, routes: tuple[Route, ...]) -> None:
        self._root = _Branch()
        for route in routes:
            branch = self._root
            for segment in route.path.split("/")[1:]:
                if segment.startswith("{"):
                    branch.any = branch.any or _Branch()
                    branch = branch.any
                else:
                    branch = branch.named.setdefault(segment, _Branch())
            compiled = compile_route(route)
            assert route.method not in branch.routes, "one route for each method of a path"
            branch.routes[route.method] = compiled
            if route.method == "GET":
                branch.routes["HEAD"] = compiled

    def find(self, method: str, path: str) -> tuple[Compiled, list[str]]:
        """The route for an undecoded `path` without its query, and the segments that are its parameters. Raises
        `Problem`."""
        branch = self._root
        found: list[str] = []
        segments = path.split("/", 16)
        for segment in segments[1:]:
            named = branch.named.get(segment)
            if named is not None:
                branch = named
            elif branch.any is not None:
                branch = branch.any
                found.append(segment)
            else:
                raise _not_found()
        if segments[0] or not branch.routes:
            raise _not_found()
        compiled = branch.routes.get(method)
        if compiled is None:
            allowed = ", ".join(sorted(branch.routes))
            raise Problem(
                "method-not-allowed",
                f"{method[:16]} is not for this resource; there are: {allowed}",
                {"Allow": allowed},
            )
        return compiled, found


def compile_route(route: Route) -> Compiled:
    """Group a route's parameters by where they appear. Path parameters keep the order of the path."""
    in_path = {parameter.name: parameter for parameter in route.parameters if parameter.place == "path"}
    names = [segment[1:-1] for segment in route.path.split("/") if segment.startswith("{")]
    assert names == list(in_path), "a route declares the parameters of its path, in their order"
    query = {parameter.name: parameter for parameter in route.parameters if parameter.place == "query"}
    headers = tuple(parameter for parameter in route.parameters if parameter.place == "header")
    return Compiled(route, tuple(in_path.values()), query, headers)


def _not_found() -> Problem:
    return Problem("not-found", "unknown path. /openapi.json lists all calls. Write a slash within a key as %2F")
