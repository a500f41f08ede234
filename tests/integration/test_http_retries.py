"""A request that is repeated with its operation id never takes effect twice, on any route and at any node."""

import json
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from quorate.api.http import parameters
from quorate.api.http.response_records import KEPT_MS
from quorate.api.http.routes import ROUTES
from quorate.data.rights import Need
from tests.support.processes.http_requests import send_http_request

pytestmark = [pytest.mark.integration, pytest.mark.extended]

JSON = {"Content-Type": "application/json"}
RETRY = {"Quorate-Retry-Age": "2000"}


@pytest.fixture(scope="module")
def ask(shared_cluster):
    def send(node, method, path, body=None, headers=None):
        path = path if path.startswith("/") else f"/v1/buckets/{path}"
        body = json.dumps(body).encode() if isinstance(body, dict) else body
        return send_http_request(shared_cluster, node, method, path, body, **JSON | (headers or {}))

    assert send(1, "PUT", "retried-none", {"conflicts": "none"}).status == 200
    return send


def new_id():
    return {"Quorate-Operation": uuid4().hex}


def test_every_route_that_writes_keys_takes_an_operation_id():
    assert [one.name for one in ROUTES if one.need is Need.WRITE and parameters.RETRY_AGE not in one.parameters] == []


@pytest.mark.parametrize("bucket", ["retried", "retried-none"])
@pytest.mark.parametrize("path", ["keys/n", "keys/h/cells/f", "keys/z/cells/m?type=sorted-set"])
def test_a_repeated_increment_counts_once(ask, bucket, path):
    path, first = f"{bucket}/{path}", new_id()
    replies = [ask(node, "POST", path, b"5", headers) for headers in (first, first | RETRY) for node in (1, 2, 3)]
    assert [(one.status, one.body) for one in replies] == [(200, b"5")] * 6
    assert ask(1, "POST", path, b"5", new_id() | RETRY).body == b"10"
    assert ask(2, "POST", path, b"5", first).body == b"5"


def test_concurrent_attempts_at_an_increment_count_once(ask):
    path, first = "retried/keys/raced", new_id()
    with ThreadPoolExecutor(6) as pool:
        replies = list(pool.map(lambda node: ask(node, "POST", path, b"5", first), (1, 2, 3) * 2))
    assert {one.body for one in replies if one.status != 504} == {b"5"}
    assert ask(1, "GET", path).body == b"5"


def test_a_retry_that_may_have_outlived_its_record_is_not_run(ask):
    late = ask(1, "POST", "retried/keys/late", b"5", new_id() | {"Quorate-Retry-Age": str(KEPT_MS)})
    assert (late.status, late.json()["outcome"]) == (504, "unknown")
    assert ask(1, "GET", "retried/keys/late").status == 404


def test_an_id_outlasts_a_restart_and_needs_a_majority(cluster):
    def add(node, headers):
        return send_http_request(cluster, node, "POST", "/v1/buckets/b/keys/n?w=1", b"5", **headers)

    first = new_id()
    assert add(1, first).body == b"5"
    cluster.kill(1)
    cluster.restart(1)
    assert add(1, first).body == b"5"
    cluster.kill(2, 3)
    assert add(1, new_id()).status == 503
    assert add(1, {}).body == b"10"


def test_an_increment_that_was_not_done_runs_at_its_retry(ask):
    path, first = "retried/keys/text", new_id()
    ask(1, "PUT", path, b'"closed"')
    assert ask(1, "POST", path, b"5", first).status == 400
    ask(1, "DELETE", path)
    assert ask(1, "POST", path, b"5", first | RETRY).body == b"5"


@pytest.mark.parametrize("bucket", ["retried", "retried-none"])
@pytest.mark.parametrize(("method", "body"), [("PUT", b"old"), ("DELETE", None)])
def test_a_repeated_write_of_a_cell_undoes_no_later_one(ask, bucket, method, body):
    path, first = f"{bucket}/keys/{method}/cells/f", new_id()
    assert [ask(1, method, path, body, first).status, ask(2, method, path, body, first | RETRY).status] == [204, 204]
    ask(1, "PUT", path, b"new")
    assert [ask(node, method, path, body, first | RETRY).status for node in (1, 2, 3)] == [204, 204, 204]
    assert ask(1, "GET", path).body == b"new"
    assert ask(3, method, f"{bucket}/keys/{method}-lost/cells/f", body, first | RETRY).status == 204


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("retried-none/transaction", {"writes": [{"key": "k", "value": "old"}]}),
        (
            "retried-none/transaction",
            {"conditions": [{"key": "k", "exists": False}], "writes": [{"key": "k", "value": "old"}]},
        ),
        ("retried-none/entry?key=k", {"edit": {"action": "delete"}}),
        ("/v1/commands", {"commands": [["SET", "retried-none:k", "old"]]}),
    ],
)
def test_a_repeated_document_undoes_no_later_write(ask, path, body):
    first, key = new_id(), "retried-none/keys/k"
    ask(1, "DELETE", key)
    done = ask(1, "POST", path, body, first).status
    ask(1, "PUT", key, b"2")
    assert done in (200, 204) and ask(1, "POST", path, body, first).status == done
    assert ask(2, "POST", path, body, first | RETRY).status == done
    assert ask(1, "GET", key).body == b"2"


def test_a_mistaken_post_of_a_new_value_is_told_its_mistake(ask):
    for body in (b"{}", b" " * 1_000):
        assert "remove the slash" in ask(1, "POST", "retried/keys/", body).json()["detail"]
    assert "remove the header" in ask(1, "POST", "retried/keys", b"{}", {"If-None-Match": "*"}).json()["detail"]
