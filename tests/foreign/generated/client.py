"""Uses the client that openapi-python-client has generated in `api`. The argument is the node's URL."""

import sys
from importlib import import_module
from io import BytesIO

from api import Client
from api.api.values import add_to_value, delete_value, get_siblings, get_value, put_siblings, put_value
from api.models import KeyDocument, ProblemDocument, ValueDocument
from api.types import File

client = Client(sys.argv[1], raise_on_unexpected_status=True)
KEY = ("python", "a/b c")
REPORTS = ("cluster", "hints", "tasks", "ring", "top", "usage", "history", "members", "transfers", "defaults")


def read():
    return get_siblings.sync(*KEY, client=client)


def write(key, cart, **options):
    body = KeyDocument(context=key.context, siblings=[ValueDocument(json=cart)], expires=key.expires)
    assert put_siblings.sync_detailed(*KEY, client=client, body=body, **options).status_code == 204


absent = read()
write(absent, ["milk"], ttl=600)
write(absent, ["eggs"], ttl=600)
both = read()
write(both, sorted(article for sibling in both.siblings for article in sibling.json))
merged = read()
assert [sibling.json for sibling in merged.siblings] == [["eggs", "milk"]]
assert merged.expires == both.expires is not None
delete_value.sync(*KEY, client=client, quorate_context=merged.context)
assert read().siblings == []

put_value.sync(*KEY, client=client, body=File(BytesIO(b"\xff\0")))
assert get_value.sync(*KEY, client=client).payload.read() == b"\xff\0"
assert add_to_value.sync("python", "count", client=client, body=5) == "5"

for name in REPORTS:
    assert not isinstance(import_module(f"api.api.cluster.get_{name}").sync(client=client), ProblemDocument | None)
