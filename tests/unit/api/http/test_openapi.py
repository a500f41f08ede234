"""The table of routes, and the OpenAPI document that is generated from it."""

import ast
import inspect
from pathlib import Path
from typing import Any

import pytest

from quorate.api.http import documents, problems
from quorate.api.http.handlers import buckets, health, operator_actions
from quorate.api.http.problems import PROBLEMS, Problem
from quorate.api.http.routes import COMMON_ANSWERS, COMMON_WRITE_ANSWERS, ROUTES
from quorate.api.http.routing import Router
from quorate.interface.reports import documents as core_documents
from tests.support.protocols.http_session import Session, run

HTTP_SOURCE_FOLDER = Path(problems.__file__).parent


def fetch_openapi_document() -> dict[str, Any]:
    found: list[Any] = []

    async def story(http: Session) -> None:
        found.append((await http.get("/openapi.json")).json())

    run(story)
    document: dict[str, Any] = found[0]
    return document


def find_references(node: Any) -> list[str]:
    if isinstance(node, dict):
        own = [node["$ref"]] if isinstance(node.get("$ref"), str) else []
        return own + [found for value in node.values() for found in find_references(value)]
    return [found for value in node for found in find_references(value)] if isinstance(node, list) else []


def test_every_route_is_documented_and_every_reference_resolves() -> None:
    document = fetch_openapi_document()
    assert document["openapi"].startswith("3.1")
    documented = {(method.upper(), path) for path, item in document["paths"].items() for method in item}
    declared = {(route.method, route.path) for route in ROUTES}
    assert documented == declared | {("HEAD", path) for method, path in declared if method == "GET"}
    names = [operation["operationId"] for item in document["paths"].values() for operation in item.values()]
    assert len(names) == len(set(names))
    for reference in find_references(document):
        assert reference.removeprefix("#/components/schemas/") in document["components"]["schemas"]
    assert len(find_references(document)) > 50


def test_every_response_has_a_description() -> None:
    for path, item in fetch_openapi_document()["paths"].items():
        for method, operation in item.items():
            for status, answer in operation["responses"].items():
                assert answer["description"], (path, method, status)
                assert "Quorate-Request-Id" in answer["headers"]
                empty = method == "head" or status in ("204", "304")
                assert ("content" in answer) != empty, (path, method, status)
                if int(status) >= 400 and not empty:
                    assert list(answer["content"]) == ["application/problem+json"]


def test_every_body_has_a_schema() -> None:
    """A generated client cannot send or return a body without one."""
    for item in fetch_openapi_document()["paths"].values():
        for operation in item.values():
            for part in (operation.get("requestBody", {}), *operation["responses"].values()):
                assert all(media.get("schema") for media in part.get("content", {}).values()), operation["operationId"]


def test_the_router_has_every_required_route_and_refuses_other_methods() -> None:
    router = Router(ROUTES)
    promised = {
        "/v1/buckets/b/keys/k": "GET HEAD PUT DELETE",
        "/v1/buckets/b/keys": "GET",
        "/v1/buckets/b/range": "GET",
        "/v1/buckets": "GET",
        "/v1/buckets/b": "GET PUT",
        "/v1/cluster": "GET",
        "/v1/where/b/k": "GET",
        "/healthz": "GET",
        "/readyz": "GET",
        "/openapi.json": "GET",
        **{f"/v1/cluster/{what}": "GET" for what in ("ring", "transfers", "hints", "members", "staleness")},
        **{
            f"/v1/cluster/{what}": "POST"
            for what in ("join", "leave", "replace", "weight", "relocate", "abort", "force")
        },
        "/v1/cluster/repair": "GET POST",
    }
    for path, methods in promised.items():
        for method in methods.split():
            router.find(method, path)
    for method in ("PATCH", "TRACE", "OPTIONS", "CONNECT"):
        with pytest.raises(Problem):
            router.find(method, "/v1/buckets/b/keys/k")


@pytest.mark.extended
def test_every_error_that_the_code_raises_is_declared_by_some_route() -> None:
    """Every error kind in the code is in the table of kinds, and some route declares its status."""
    named: set[str] = set()
    for path in HTTP_SOURCE_FOLDER.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Constant) and node.value in PROBLEMS and path.name != "problems.py":
                named.add(str(node.value))
    own = {"unavailable", "overloaded", "outcome-unknown", "wrong-type", "bucket-full"}
    assert named | own == set(PROBLEMS)
    declared = {
        answer.status for route in ROUTES for answer in (*route.answers, *COMMON_ANSWERS, *COMMON_WRITE_ANSWERS)
    }
    # A wrong method (405), an internal error (500) and an unknown transfer coding belong to no particular route.
    assert {status for status, _ in PROBLEMS.values()} - declared == {405, 500, 501}


def test_every_request_and_response_type_has_a_schema_in_the_openapi_document() -> None:
    modules = (documents, buckets, health, operator_actions, core_documents)
    defined = [name for one in modules for name, kind in vars(one).items() if inspect.getmodule(kind) is one]
    kinds = [name for name in defined if name.endswith(("Document", "Request"))]
    schemas = fetch_openapi_document()["components"]["schemas"]
    assert set(kinds) - set(schemas) == {"Request"}
