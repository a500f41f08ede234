"""`configure` returns only when its change is in force."""

import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client import synchronous
from quorate.client.wire.protocol import Command
from quorate.node.admin.buckets.bucket_changes import CONFIRMATION_MS_MIN, CONVERSION_WAIT_MS, PLAN_WAIT_MS
from tests.unit.client.examples import ring_of, router_of

PENDING_CONVERSION = {"conflicts": "siblings", "becomes": {"conflicts": "none"}}


def bucket_with_reply_function(reply: Callable[[Command, float], bytes]) -> synchronous.Bucket:
    async def execute(command: Command, bucket: bytes, timeout_ms: float) -> bytes:
        return reply(command, timeout_ms)

    async def no_pause(seconds: float) -> None:
        pass

    calls: Any = SimpleNamespace(execute=execute, sleep=no_pause, timeout_ms=REQUEST_TIMEOUT_DEFAULT_MS)
    return synchronous.Bucket(calls, b"b", None)


def bucket_with_replies(documents: list[dict[str, Any]]) -> synchronous.Bucket:
    return bucket_with_reply_function(lambda *_: json.dumps(documents.pop(0)).encode())


def status_with_ring_versions(*ring_versions):
    return {"members": [{"report": {"ring_version": version} if version else {}} for version in ring_versions]}


def test_configure_waits_for_a_long_change() -> None:
    bucket = bucket_with_replies(
        [PENDING_CONVERSION, PENDING_CONVERSION, {"conflicts": "none"}, status_with_ring_versions(7, 7)]
    )
    assert bucket.configure(conflicts="none") == {"conflicts": "none"}


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        ({"w": 2}, {"w": 1}, {"w": 1}),
        ({"placement": "together"}, {"placement": "spread"}, {}),
        ({}, {"regions": "eu"}, {"regions": "eu"}),
    ],
)
def test_configure_waits_until_every_reachable_node_has_the_change(before, change, after) -> None:
    changing = {**before, "becomes": change}
    documents = [
        changing | {"bucket": "b"},
        status_with_ring_versions(6, 6),
        changing,
        after,
        status_with_ring_versions(7, 6, None),
        status_with_ring_versions(7, 7, None),
    ]
    assert bucket_with_replies(documents).configure(**change) == after | {"bucket": "b"}
    assert not documents


def test_configure_does_not_wait_for_a_node_that_is_down() -> None:
    changing = {"w": 2, "becomes": {"w": 1}}
    assert bucket_with_replies([changing, status_with_ring_versions(7, None)]).configure(w=1) == changing


def test_configure_does_not_wait_for_the_change_of_another_call() -> None:
    assert bucket_with_replies([PENDING_CONVERSION]).configure(ttl=60) == PENDING_CONVERSION


def test_configure_waits_longer_than_the_node_does() -> None:
    router, attempts_ms = router_of(ring_of([1, 2, 3])), []

    def execute(command: Command, timeout_ms: float) -> bytes:
        attempts_ms.append(router.attempt_ms(router.all_nodes()[0], command, timeout_ms, timeout_ms, 0))
        return b'{"conflicts": "none"}'

    bucket_with_reply_function(execute).configure(conflicts="none")
    assert attempts_ms[0] > PLAN_WAIT_MS + CONVERSION_WAIT_MS + CONFIRMATION_MS_MIN


@pytest.mark.parametrize(("transfers", "error"), [({}, Unavailable), ({"abort_reason": "siblings"}, CallerError)])
def test_configure_reports_an_aborted_change(transfers: dict[str, str], error: type[Exception]) -> None:
    bucket = bucket_with_replies([PENDING_CONVERSION, {"conflicts": "siblings"}, transfers])
    with pytest.raises(error):
        bucket.configure(conflicts="none")
