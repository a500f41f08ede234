"""A stream of server-sent events continues when a poll of the change feed fails."""

from typing import Any

import pytest

from quorate.api.http.handlers import feeds as http_feeds
from quorate.base.failure import Failure
from quorate.data import feeds
from quorate.data.session import Failed
from tests.support.protocols.http_session import Session, run

FEED_PATH = "/v1/buckets/carts/changes"


def fail_polls(monkeypatch: pytest.MonkeyPatch, http: Session, *failing: bool) -> list[str]:
    """Make each poll take ten seconds, and fail if its entry in `failing` is true or missing. Returns a list that
    collects the polls' cursors."""
    cursors: list[str] = []

    async def changes(session: Any, node: Any, bucket: bytes, cursor: str, *options: Any) -> feeds.ChangesPage:
        cursors.append(cursor)
        http.clock.monotonic += 10_000
        if len(cursors) > len(failing) or failing[len(cursors) - 1]:
            raise Failed(Failure("unavailable", "too few replicas answer"))
        return feeds.ChangesPage([], f"after{len(cursors)}", False)

    monkeypatch.setattr(feeds, "changes", changes)
    monkeypatch.setattr(http_feeds, "POLL_MS", 0)
    return cursors


def test_an_event_stream_retries_a_failed_poll_and_ends_only_if_polls_keep_failing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(http: Session) -> None:
        cursors = fail_polls(monkeypatch, http, False, True, True, False)
        assert b"event: problem" in (await http.get(FEED_PATH, Accept="text/event-stream")).body
        assert cursors == ["", *["after1"] * 3, *["after4"] * 3]

    run(story)


def test_a_failed_poll_gives_503_to_a_new_event_stream_but_200_to_a_resumed_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(http: Session) -> None:
        cursors = fail_polls(monkeypatch, http)
        assert (await http.get(FEED_PATH, Accept="text/event-stream")).status == 503
        assert (await http.get(FEED_PATH, Accept="text/event-stream", Last_Event_ID="seen")).status == 200
        assert set(cursors[1:]) == {"seen"}

    run(story)


def test_an_idle_event_stream_polls_again_only_when_it_is_woken_or_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(http: Session) -> None:
        cursors, reads = fail_polls(monkeypatch, http, False, False, False), []

        def wait_for_feed(bucket: bytes, since_ms: float, timeout_ms: float, reply: Any) -> None:
            reads.append(len(cursors))
            reply(len(reads) > 1 and len(cursors) != 2)

        monkeypatch.setattr(http.store.indexes, "wait_for_feed", wait_for_feed)
        await http.get(FEED_PATH, Accept="text/event-stream")
        assert reads[:8] == [1, 1, 2, 2, 2, 2, 2, 3]

    run(story)
