"""HTTP requests: a method, a path below /v1/, and a JSON body. Each paragraph begins with its plain operation."""

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from urllib.parse import quote

from benchmarks.features.dataset import ALWAYS_WRITABLE, CONFLICTS_NONE, CaseFailed, Dataset, Inputs, split_into_groups
from benchmarks.features.timing import Call, Case, Group

ONLY_ALWAYS_WRITABLE = """
GET buckets/$docs/keys/$key
HEAD buckets/$docs/keys/$key
GET buckets/$hash/cells/$member
GET buckets/$zset/cells/$member
HEAD buckets/$string
GET buckets/$docs
GET where/$docs/$key
GET ../readyz

PUT buckets/$bucket/keys/$new "$value"
POST buckets/$bucket/keys "$value"
POST buckets/$bucket/keys/count 1
DELETE buckets/$bucket/keys/$new
PUT buckets/$hash/cells/$member "$value"
POST buckets/$zset/cells/$member?type=sorted-set 1
PUT buckets/$indexed/keys/$new {"city":"$value"}
POST commands {"commands":[["SET","$bucket:$new","$value"]]}

GET buckets/$docs/keys?limit=10
GET buckets/$docs/range?prefix={t$tag}&values=true
GET buckets/$indexed/indexes/city?value=c$tag&values=true
GET buckets/$indexed/changes?limit=10
GET buckets/$docs/entries?limit=10
GET entries?limit=10
GET buckets/$bucket/entries?limit=10
GET buckets/$bucket/entry?key=hash&limit=10
GET buckets/$bucket/entry?key=zset&limit=10
GET buckets
GET buckets/$indexed/indexes
GET cluster
GET cluster/ring
GET cluster/top
GET cluster/usage
GET cluster/history
GET ../metrics

GET buckets/$hash
GET buckets/$set
GET buckets/$zset
HEAD buckets/$hash
"""
ONLY_CONFLICTS_NONE = """
PUT buckets/$bucket/keys/$new "$value"
POST buckets/$bucket/transaction {"conditions":[{"key":"$new","exists":false}],"writes":[{"key":"$new","value":"a"}]}
POST buckets/$bucket/transaction {"writes":[{"key":"a$new","value":"$value"},{"key":"b$new","value":"$value"}]}
"""


def send(connection: HTTPConnection, method: str, path: str, body: str, headers: dict[str, str]) -> bytes:
    """Return the body of the response. Raises `CaseFailed`."""
    connection.request(method, path, body.encode() or None, headers)
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        raise CaseFailed(f"{response.status} {content[:300]!r}")
    return content


def _prepare(data: Dataset, connection: HTTPConnection, conflicts: str, line: str) -> Call:
    method, path, *body = Inputs(data, conflicts).fill_in(line).split(" ", 2)
    # A collection has its Redis name, which is bucket:key.
    path = quote(f"/v1/{path}".replace("/v1/../", "/").replace(":", "/keys/"), "/?=&")
    return partial(send, connection, method, path, "".join(body), {"Content-Type": "application/json"})


def groups(data: Dataset) -> Iterator[Group]:
    for conflicts, text in (ALWAYS_WRITABLE, ONLY_ALWAYS_WRITABLE), (CONFLICTS_NONE, ONLY_CONFLICTS_NONE):
        for lines in split_into_groups(text):
            with closing(HTTPConnection(data.http_address)) as connection:
                cases = [Case(line, partial(_prepare, data, connection, conflicts, line)) for line in lines]
                yield Group(f"http {conflicts}", cases)
