"""`POST /v1/buckets/{bucket}/transaction`."""

import json
from typing import Any

import pytest

from quorate.api.http.response_records import KEPT_MS
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX
from tests.support.protocols.http_session import KEY, Session, run
from tests.support.protocols.user_examples import basic_auth_header, user

TRANSACTION_PATH = "/v1/buckets/carts/transaction"
NEW_KEY_PATH = "/v1/buckets/carts/keys/new"
NEW_KEY_WRITE = {"key": "new", "value": "tea"}


def without_conflicts(http: Session) -> None:
    http.store.without_conflicts(b"carts", b"stock")


def test_a_transaction_applies_its_writes_only_if_all_its_conditions_hold() -> None:
    async def story(http: Session) -> None:
        without_conflicts(http)
        context = (await http.put()).headers["Quorate-Context"]
        key = KEY.rpartition("/")[2]
        conditions = [{"key": key, "context": context}, {"key": "new", "exists": False}, {"key": key, "exists": True}]
        binary = {"bucket": "stock", "key": {"base64": "/w=="}, "value_base64": "/g==", "content_type": "image/png"}
        writes = [NEW_KEY_WRITE, {"key": key, "delete": True}, binary]
        refused = await http.post(
            TRANSACTION_PATH, {"conditions": [*conditions, {"key": "x", "exists": True}], "writes": writes}
        )
        assert (refused.status, refused.json()["unmet"], refused.json()["outcome"]) == (412, [3], "not done")
        assert ((await http.get()).status, (await http.get(NEW_KEY_PATH)).status) == (200, 404)
        assert (await http.post(TRANSACTION_PATH, {"conditions": conditions, "writes": writes})).status == 204
        image = await http.get("/v1/buckets/stock/keys/%FF")
        assert (image.body, image.headers["Content-Type"]) == (b"\xfe", "image/png")
        assert ((await http.get()).status, (await http.get(NEW_KEY_PATH)).body) == (404, b"tea")
        assert (await http.post(TRANSACTION_PATH, {"conditions": conditions})).json()["unmet"] == [0, 1, 2]

    run(story)


@pytest.mark.parametrize(
    ("field", "entry"),
    [
        ("conditions", {"key": "k"}),
        ("conditions", {"key": "k", "exists": True, "context": ""}),
        ("conditions", {"key": "k", "context": "nonsense"}),
        ("conditions", {"key": "k", "bucket": "always", "exists": False}),
        ("writes", {"key": "k", "bucket": "always", "value": ""}),
        ("writes", {"key": "k", "bucket": "a:b", "value": ""}),
        ("writes", {"key": "k"}),
        ("writes", {"key": "k" * 5_000, "value": ""}),
        ("writes", {"key": "k", "value": "", "delete": True}),
        ("writes", {"key": "k", "delete": True, "ttl": 1}),
        ("writes", {"key": "k", "value": "", "ttl": -1}),
        ("writes", {"key": "k", "value": "", "content_type": "a\nb"}),
        ("writes", {"key": "k", "value": "7", "content_type": "application/vnd.quorate.set+json"}),
        ("writes", {"key": "k", "value": "", "if": "absent"}),
    ],
)
def test_an_invalid_transaction_request_writes_nothing(field: str, entry: dict[str, Any]) -> None:
    async def story(http: Session) -> None:
        without_conflicts(http)
        document: dict[str, list[Any]] = {"conditions": [], "writes": [NEW_KEY_WRITE]}
        document[field].append(entry)
        assert (await http.post(TRANSACTION_PATH, document)).status == 400
        assert (await http.get(NEW_KEY_PATH)).status == 404

    run(story)


@pytest.mark.parametrize(("write", "status"), [({"value": "again"}, 204), ({"delete": True}, 504)])
def test_a_retry_without_a_record_runs_only_if_its_write_would_have_changed_the_context(
    write: dict[str, Any], status: int
) -> None:
    async def story(http: Session) -> None:
        http.store.without_conflicts(b"carts", b"dynamodb")
        context = (await http.get(NEW_KEY_PATH)).headers["Quorate-Context"]
        document = {
            "conditions": [{"key": "new", "context": context}],
            "writes": [{"key": "new", **write}, {"key": "other", "value": "old"}],
        }
        headers = {"Content-Type": "application/json", "Quorate-Operation": "x", "Quorate-Retry-Age": str(KEPT_MS)}
        assert (await http.ask("POST", TRANSACTION_PATH, json.dumps(document).encode(), headers)).status == status

    run(story)


def test_a_transaction_with_an_oversized_value_or_body_is_refused() -> None:
    async def story(http: Session) -> None:
        without_conflicts(http)
        for size, status in ((1_001, 400), (1_001 + HTTP_DOCUMENT_BYTES_MAX, 413)):
            assert (
                await http.post(TRANSACTION_PATH, {"writes": [NEW_KEY_WRITE, {"key": "k", "value": "x" * size}]})
            ).status == status

    run(story, value_bytes_max=1_000)


@pytest.mark.parametrize(
    ("document", "status"),
    [
        ({"conditions": [{"bucket": "stock", "key": "k", "exists": False}], "writes": [NEW_KEY_WRITE]}, 204),
        ({"conditions": [{"bucket": "payroll", "key": "k", "exists": False}], "writes": [NEW_KEY_WRITE]}, 403),
        ({"writes": [NEW_KEY_WRITE, {"bucket": "stock", "key": "k", "delete": True}]}, 403),
    ],
)
def test_conditions_need_the_right_to_read_and_writes_the_right_to_write(document: Any, status: int) -> None:
    async def story(http: Session) -> None:
        without_conflicts(http)
        http.server.logins.renew({"shop": user(read=("stock",), write=("carts",))})
        headers = {"Authorization": basic_auth_header("shop"), "Content-Type": "application/json"}
        assert (await http.ask("POST", TRANSACTION_PATH, json.dumps(document), headers)).status == status
        assert (await http.get(NEW_KEY_PATH, Authorization="Bearer sesame")).status == (200 if status == 204 else 404)

    run(story, password="sesame")
