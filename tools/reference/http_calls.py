"""docs/reference/http.md, generated from the tables of routes and problems."""

from typing import Final

from tools.reference.markdown import document, table

from quorate.api.http.problems import PROBLEMS, TYPE_PREFIX
from quorate.api.http.routes import ROUTES

_KEY_DOCUMENT: Final = """
## A key as one document

`GET …/keys/{key}/siblings` returns a document with three fields, and `PUT` takes the same. The
[HTTP guide](../build/http.md#siblings) has an example.

- `context` covers the siblings, and any deletions. A put replaces only those, and without a context nothing. A `DELETE`
  of the key takes it as `Quorate-Context`.
- `siblings` lists the values, oldest first. A put has one, or none to delete.
- `expires` is when the last sibling expires (RFC 3339), or `null` for never. It is read-only: a put with a context
  [keeps the key's TTL](../build/keys.md#ttls), and `?ttl=` sets a new one. Without `?ttl=`, a put that changes
  `expires` gets 400. If the key follows its bucket's TTL, a put ignores `expires`, and that TTL starts again.

A sibling has a `content_type`, a `last_modified` that puts ignore, and its value in one of three fields:

| field | in a read | default `content_type` in a put |
|---|---|---|
| `json` | A valid value with a JSON content type, byte for byte. Also a counter or collection. | `application/json` |
| `text` | Any other UTF-8 without NUL, such as the value of a Redis `SET`. | `text/plain; charset=utf-8` |
| `base64` | All other values. | none |

A put gets 412 in these cases. Read the key again, and repeat your change:

- The bucket has `conflicts=none`, or the value is a collection, and the key has changed since the read.
- The bucket has `conflicts=lww`, the put has no context, and the key exists.
- The put has `If-Match` with the read's `ETag`, or another [condition](../build/http.md#conditions), and that fails.

To put a collection back, keep its `content_type`. A put's document can have twice the size of the largest value, which
always suffices for `base64`.
"""
_GENERATORS: Final = """
## Generate a client

These generators make working clients from `/openapi.json`. Give the client a node's URL, and use `getSiblings` and
`putSiblings` for values.

| language | command |
|---|---|
| Go | `oapi-codegen -generate types,client -package api openapi.json` |
| Java | `openapi-generator-cli generate -g java -i openapi.json` |
| Python | `openapi-python-client generate --path openapi.json` |
| TypeScript | `openapi-typescript openapi.json -o api.d.ts`, for `openapi-fetch` |

Java's default library, `okhttp-gson`, reads the numbers in `json` as doubles. Its `native` library keeps integers, but
its `putCell` sends the name of a file instead of the contents: use `runCommands` there.
"""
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
        _KEY_DOCUMENT,
        _GENERATORS,
        _CHANGES,
        _ERRORS,
        table(
            ("kind", "status", "meaning"),
            [(f"`{kind}`", str(status), f"{title}.") for kind, (status, title) in PROBLEMS.items()],
        ),
    )
