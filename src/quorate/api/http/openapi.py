"""Generates the OpenAPI 3.1 document from the routes and the types of their documents.

OpenAPI has no type for percent-encoded bytes, so keys in paths are declared as strings and explained in words.
"""

from typing import Any

import msgspec

from quorate import __version__
from quorate.api.http.call import ALONE_HEADER, JSON_TYPE
from quorate.api.http.handlers.siblings import CONTENT_TYPE_DEFAULT
from quorate.api.http.parameters import Parameter
from quorate.api.http.problems import PROBLEM_TYPE, ProblemDocument
from quorate.api.http.routing import Answer, Body, Route
from quorate.api.http.schemas import portable
from quorate.data.rights import Need

Document = dict[str, Any]

_API_DESCRIPTION = """A distributed key-value store. A write replaces the key's value, or with a context, only
the values that the context covers.
Every error is `application/problem+json`; 503 means that nothing was done and never will be, 504 that it may have been.
A bucket and a key are bytes, percent-encoded in paths."""

_RESPONSE_HEADERS: dict[str, tuple[str, Document]] = {
    "Quorate-Context": ("The versions in this response. Send it with a write to replace them.", {"type": "string"}),
    "Quorate-Expires": (
        "When the key expires, which is when its last value does. Absent if it never does.",
        {"type": "string", "format": "date-time"},
    ),
    ALONE_HEADER: (
        "Present if a host that reaches no other has served the request (`when_alone=accept`). A write then has one "
        "copy, and a read may be old.",
        {"type": "string", "enum": ["true"]},
    ),
    "ETag": ("Identifies this version, for conditions.", {"type": "string"}),
    "Last-Modified": ("When the value was put, by its coordinator's clock.", {"type": "string"}),
    "Content-Range": ("The bytes that are sent, and the length of the value.", {"type": "string"}),
    "Retry-After": ("Seconds.", {"type": "integer", "minimum": 1}),
    "Vary": ("The answer depends on these headers.", {"type": "string"}),
    "Location": ("The path of the new key, or the target of the redirect.", {"type": "string"}),
    "Allow": ("The allowed methods.", {"type": "string"}),
}
_OBJECT = {"type": "object", "additionalProperties": True}
_SCHEMA_BY_MAIN_TYPE = {"text": {"type": "string"}, "*": {"description": "The value, with its own content type."}}
_BYTES = {"type": "string", "format": "binary"}
_REQUEST_ID_HEADER = {"description": "The request's id.", "schema": {"type": "string"}, "required": True}


def openapi_document(
    routes: tuple[Route, ...], common: tuple[Answer, ...], common_of_changes: tuple[Answer, ...]
) -> Document:
    """Build the OpenAPI document for `routes`. `common` are the responses that any route can give, and
    `common_of_changes` are the further responses of all routes except GETs."""
    schemas, components = _build_schemas(routes)
    paths: dict[str, Document] = {}
    for route in routes:
        shared = () if route.open else common + (common_of_changes if route.changes else ())
        own = {answer.status for answer in route.answers}
        answers = (*route.answers, *(answer for answer in shared if answer.status not in own))
        operation = _describe_operation(route, sorted(answers, key=lambda answer: answer.status), schemas)
        paths.setdefault(route.path, {})[route.method.lower()] = operation
        if route.method == "GET":
            paths[route.path]["head"] = _describe_head_operation(operation)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Quorate", "version": __version__, "description": _API_DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {
                "bearer": {"type": "http", "scheme": "bearer"},
                "basic": {"type": "http", "scheme": "basic"},
            },
        },
        "security": [{}, {"bearer": []}, {"basic": []}],
    }


def _build_schemas(routes: tuple[Route, ...]) -> tuple[dict[Any, Document], Document]:
    """The JSON schema of each document type in `routes`, and the components that these schemas refer to."""
    kinds: list[Any] = [ProblemDocument]
    for route in routes:
        kinds += [answer.document for answer in route.answers if answer.document is not None]
        if route.body is not None and route.body.document is not None:
            kinds.append(route.body.document)
    kinds = list(dict.fromkeys(kinds))
    schemas, components = msgspec.json.schema_components(kinds, ref_template="#/components/schemas/{name}")
    by_kind = {kind: portable(schema) for kind, schema in zip(kinds, schemas, strict=True)}
    return by_kind, {name: portable(schema) for name, schema in components.items()}


def _describe_operation(route: Route, answers: list[Answer], schemas: dict[Any, Document]) -> Document:
    operation: Document = {
        "operationId": route.name,
        "summary": route.summary,
        "tags": [route.group],
        "parameters": [_describe_parameter(parameter) for parameter in (*route.in_path, *route.parameters)],
        "responses": {str(answer.status): _describe_response(route, answer, schemas) for answer in answers},
    }
    if route.open:
        operation["security"] = []
    if route.body is not None:
        operation["requestBody"] = _describe_body(route.body, schemas)
    return operation


def _describe_body(body: Body, schemas: dict[Any, Document]) -> Document:
    if body.document is not None:
        content = {JSON_TYPE: {"schema": schemas[body.document]}}
    else:
        content = {JSON_TYPE: {"schema": _OBJECT}} if body.offers_json else {}
        content |= _describe_media(CONTENT_TYPE_DEFAULT)
    return {"description": body.description, "required": body.document is not None, "content": content}


def _describe_media(*types: str) -> Document:
    """Describe bodies that are not JSON documents."""
    return {media: {"schema": _SCHEMA_BY_MAIN_TYPE.get(media.partition("/")[0], _BYTES)} for media in types}


def _describe_head_operation(operation: Document) -> Document:
    """Describe HEAD as the GET `operation` without bodies."""
    responses = {
        status: {name: value for name, value in answer.items() if name != "content"}
        for status, answer in operation["responses"].items()
    }
    return {**operation, "operationId": f"{operation['operationId']}Head", "responses": responses}


def _describe_parameter(parameter: Parameter) -> Document:
    found: Document = {
        "name": parameter.name,
        "in": parameter.place,
        "description": parameter.description,
        "required": parameter.place == "path",
        "schema": portable(parameter.schema),
    }
    if parameter.example:
        found["example"] = parameter.example
    return found


def _describe_response(route: Route, answer: Answer, schemas: dict[Any, Document]) -> Document:
    headers: Document = {"Quorate-Request-Id": _REQUEST_ID_HEADER}
    may_be_alone = route.need in (Need.READ, Need.WRITE) and answer.status < 400
    for name in (*answer.headers, *answer.optional_headers, *[ALONE_HEADER] * may_be_alone):
        description, schema = _RESPONSE_HEADERS[name]
        headers[name] = {"description": description, "schema": schema, "required": name in answer.headers}
    found: Document = {"description": answer.description, "headers": headers}
    # Generators need a concrete type for a stored value, which can have any.
    content = _describe_media(*[CONTENT_TYPE_DEFAULT] * ("*/*" in answer.media), *answer.media)
    if answer.document is not None:
        media = PROBLEM_TYPE if answer.document is ProblemDocument else JSON_TYPE
        content[media] = {"schema": schemas[answer.document]}
    if content:
        found["content"] = content
    return found
