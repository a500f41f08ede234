"""The types with which routes are declared, and the router that finds the route of a request.

A route declares its path, parameters, body and all its possible responses. Paths are matched by their undecoded
segments (see `parameters`), and the first path that matches wins. HEAD is routed like GET.
"""

import re
from functools import cached_property
from typing import Any

import msgspec

from quorate.api.http.call import Handler
from quorate.api.http.parameters import PATH_PARAMETERS, Parameter
from quorate.api.http.problems import Problem
from quorate.data.rights import Need


class Answer(msgspec.Struct, frozen=True):
    """A response that a route can give, for the OpenAPI document."""

    status: int
    description: str
    document: Any = None
    """The type of the response's JSON document, or None if it has none."""
    media: tuple[str, ...] = ()
    """The other media types that the body can have. `*/*` stands for the stored value's own type."""
    headers: tuple[str, ...] = ()
    optional_headers: tuple[str, ...] = ()


class Body(msgspec.Struct, frozen=True):
    """The request body that a route accepts."""

    description: str
    document: Any = None
    """The type of the JSON document, or None if the body can be any bytes."""
    offers_json: bool = False
    """True if OpenAPI lists a JSON object before those bytes. A Java client can send only the first of the two."""


class Route(msgspec.Struct, frozen=True, dict=True):
    """One method on one path, with its handler and its documentation."""

    method: str
    path: str
    """The path, in which `{name}` stands for one of `parameters.PATH_PARAMETERS`."""
    name: str
    """The `operationId` in the OpenAPI document."""
    summary: str
    handler: Handler
    need: Need
    """The required right. `READ` and `WRITE` refer to the bucket in the path. It is checked before the handler runs, so
    a refusal reveals nothing about what a bucket holds."""
    answers: tuple[Answer, ...]
    parameters: tuple[Parameter, ...] = ()
    """The parameters in the query and in headers."""
    body: Body | None = None
    group: str = ""
    open: bool = False
    """True if the route needs no password and accepts any host name, because it reveals no data."""

    @cached_property
    def changes(self) -> bool:
        """True if the route's method may change state."""
        return self.method not in ("GET", "HEAD")

    @cached_property
    def in_path(self) -> list[Parameter]:
        return [PATH_PARAMETERS[name] for name in re.findall(r"{(\w+)}", self.path)]

    @cached_property
    def in_query(self) -> dict[str, Parameter]:
        return {parameter.name: parameter for parameter in self.parameters if parameter.place == "query"}

    @cached_property
    def in_headers(self) -> list[Parameter]:
        return [parameter for parameter in self.parameters if parameter.place == "header"]


class Router:
    """Finds the route for a request's method and path."""

    def __init__(self, routes: tuple[Route, ...]) -> None:
        self._routes_by_path: dict[re.Pattern[str], dict[str, Route]] = {}
        """The routes by the regular expression of their path, and then by method."""
        for route in routes:
            segments = ["([^/]*)" if one.startswith("{") else re.escape(one) for one in route.path.split("/")]
            methods = self._routes_by_path.setdefault(re.compile("/".join(segments)), {})
            assert route.method not in methods, "one route for each method of a path"
            methods[route.method] = route
            if route.method == "GET":
                methods["HEAD"] = methods["GET"]

    def find(self, method: str, path: str) -> tuple[Route, tuple[str, ...]]:
        """Return the route for `path`, and the segments that hold its parameters. `path` must be undecoded, and have no
        query string. Raises `Problem`."""
        for pattern, methods in self._routes_by_path.items():
            if match := pattern.fullmatch(path):
                if method in methods:
                    return methods[method], match.groups()
                allowed = ", ".join(sorted(methods))
                detail = f"this path does not support {method[:16]}. Allowed methods: {allowed}"
                raise Problem("method-not-allowed", detail, {"Allow": allowed})
        raise Problem("not-found", "unknown path. /openapi.json lists all calls. Write a slash within a key as %2F")
