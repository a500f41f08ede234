"""The HTTP requests for keys. Each has a Redis command that sets its key `$` up, and a path below the bucket."""

import json
from collections.abc import Iterator
from functools import partial
from itertools import count
from urllib.parse import quote

from tests.round_trips.far_cluster import MANY, REFUSED, FarCluster, Row
from tests.support.protocols.cluster_http import encode_request, exchange

_STRING, _COUNTER, _HASH, _ABSENT = "SET $ 1", "INCR $", "HSET $ f 1", "DEL $"
_REQUESTS = [
    (_STRING, "GET keys/$"),
    (_HASH, "GET keys/$/cells/f"),
    (_STRING, "GET entry?key=$"),
    (_STRING, "GET keys?limit=10"),
    (_STRING, "GET range?prefix=$&values=true"),
    (_STRING, "GET entries?limit=10"),
    (_STRING, "PUT keys/$ 2"),
    (_STRING, "PUT keys/$?ttl=99 2"),
    (_ABSENT, "PUT keys/$ 2 If-None-Match:*"),
    (_STRING, "PUT keys/$ 2 If-Match:*"),
    (_STRING, "DELETE keys/$"),
    (_COUNTER, "POST keys/$ 1"),
    (_COUNTER, "POST keys/$?ttl=99 1"),
    (_HASH, "PUT keys/$/cells/f 2"),
    (_HASH, "POST keys/$/cells/f 1"),
    (_HASH, "DELETE keys/$/cells/f"),
    (_STRING, 'POST transaction {"writes":[{"key":"$","value":"2"},{"key":"$2","value":"2"}]}'),
]


def _exchange(cluster: FarCluster, node: int, method: str, path: str, body: str = "", *headers: str) -> int:
    """Send a request for the bucket `b`, and return the status of its response."""
    request = encode_request(method, quote(path, "/?=&"), body.encode(), *headers)
    return exchange(cluster, node, request, cluster.step_until).status


def _cell(cluster: FarCluster, node: int, *request: str) -> str:
    counted, status = cluster.count(partial(_exchange, cluster, node, *request))
    assert status < 300 or (status == 400 and not cluster.bucket_view().uses_consensus), (status, request[:2])
    return str(counted) if status < 300 else REFUSED


def one_key_rows(cluster: FarCluster) -> Iterator[Row]:
    nodes, numbers = cluster.nodes_by_role(b"b", b"{k}"), count()
    for set_up, request in _REQUESTS:
        cells = []
        for node in nodes:
            key = f"{{k}}http{next(numbers)}-"
            cluster.client(nodes[0]).call(*set_up.replace("$", f"b:{key}").split())
            cells.append(_cell(cluster, node, *request.replace("$", key).split()))
        yield request.replace("$", "k"), cells


def many_keys_rows(cluster: FarCluster) -> Iterator[Row]:
    cluster.client(2).call("MSET", *[word for at in range(MANY) for word in (f"b:http{at}", 0)])
    writes = json.dumps({"writes": [{"key": f"http{at}", "value": "1"} for at in range(MANY)]})
    yield "POST transaction", [_cell(cluster, 2, "POST", "transaction", writes)]
    for path in f"keys?limit={MANY}", f"entries?limit={MANY}":
        yield f"GET {path}", [_cell(cluster, 2, "GET", path)]
