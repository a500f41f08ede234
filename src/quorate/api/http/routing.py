"""The types with which routes are declared, and the router that finds the route of a request.

A route declares its path, parameters, body and all its possible responses. Paths are matched by their undecoded
segments (see `parameters`), and the first path that matches wins. HEAD is routed like GET.
"""

from __future__ import annotations

import re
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


class Router:
    def __init__(self, routes: tuple[Route, ...]) -> None:
        self._paths: dict[str, dict[str, Compiled]] = {}
        """The routes by the regular expression of their path, and then by method."""
        for route in routes:
            segments = ["([^/]*)" if one.startswith("{") else re.escape(one) for one in route.path.split("/")]
            methods = self._paths.setdefault("/".join(segments), {})
            assert route.method not in methods, "one route for each method of a path"
            methods[route.method] = compile_route(route)
            if route.method == "GET":
                methods["HEAD"] = methods["GET"]

    def find(self, method: str, path: str) -> tuple[Compiled, tuple[str, ...]]:
        """The route for an undecoded `path` without its query, and the segments that are its parameters. Raises
        `Problem`."""
        for pattern, methods in self._paths.items():
            if match := re.fullmatch(pattern, path):
                if method in methods:
                    return methods[method], match.groups()
                allowed = ", ".join(sorted(methods))
                detail = f"{method[:16]} is not for this resource; there are: {allowed}"
                raise Problem("method-not-allowed", detail, {"Allow": allowed})
        raise Problem("not-found", "unknown path. /openapi.json lists all calls. Write a slash within a key as %2F")


def compile_route(route: Route) -> Compiled:
    """Group a route's parameters by where they appear. Path parameters keep the order of the path."""
    in_path = {parameter.name: parameter for parameter in route.parameters if parameter.place == "path"}
    names = [segment[1:-1] for segment in route.path.split("/") if segment.startswith("{")]
    assert names == list(in_path), "a route declares the parameters of its path, in their order"
    query = {parameter.name: parameter for parameter in route.parameters if parameter.place == "query"}
    headers = tuple(parameter for parameter in route.parameters if parameter.place == "header")
    return Compiled(route, tuple(in_path.values()), query, headers)
