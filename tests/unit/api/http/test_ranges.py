"""GET /v1/buckets/{bucket}/range over a store in memory."""

import pytest

from tests.support.protocols.http_session import Session, run

RANGE_PATH = "/v1/buckets/events/range?prefix=%7Balice%7D"


async def store_events(http: Session) -> None:
    for day in range(1, 8):
        await http.put(f"/v1/buckets/events/keys/%7Balice%7D{day:02}", b"%d" % day)
    await http.put("/v1/buckets/events/keys/%7Bbob%7D03")


def test_ranges_honour_their_bounds_in_both_directions() -> None:
    async def story(http: Session) -> None:
        await store_events(http)
        page = (await http.get(f"{RANGE_PATH}&from=03&to=05")).json()
        assert page == {"entries": [{"key": "{alice}03"}, {"key": "{alice}04"}], "cursor": None}
        page = (await http.get(f"{RANGE_PATH}&reverse=true&limit=5")).json()
        assert [entry["key"][-1] for entry in page["entries"]] == ["7", "6", "5", "4", "3"]
        page = (await http.get(f"{RANGE_PATH}&reverse=true&limit=5&cursor={page['cursor']}")).json()
        assert [entry["key"][-1] for entry in page["entries"]] == ["2", "1"]
        assert page["cursor"] is None

    run(story)


def test_range_results_include_each_values_context() -> None:
    async def story(http: Session) -> None:
        await store_events(http)
        for body in (b"\xff" * 200_000, b"7"):
            await http.put("/v1/buckets/events/keys/%7Balice%7D07", body, Quorate_Context="")
        entries = (await http.get(f"{RANGE_PATH}&from=06&values=true")).json()["entries"]
        assert [sibling["value"] for sibling in entries[0]["siblings"]] == ["6"]
        assert len(entries[1]["siblings"]) == 3
        assert "value_base64" in entries[1]["siblings"][1]
        key = "/v1/buckets/events/keys/%7Balice%7D07"
        assert entries[1]["context"] == (await http.get(key)).headers["Quorate-Context"]

    run(story)


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("", "a range needs a prefix that includes a"),
        ("?prefix=alice", "got 'alice'"),
        ("?prefix=%7Ba%7D&reverse=yes", "reverse must be true or false"),
        ("?prefix=%7Ba%7D&limit=1001", "limit must be from 1 to 1000"),
    ],
)
def test_invalid_range_parameters_are_named_in_the_error(query: str, message: str) -> None:
    async def story(http: Session) -> None:
        reply = await http.get(f"/v1/buckets/events/range{query}")
        assert reply.status == 400
        assert message in reply.json()["detail"]
        assert http.store.requests == []

    run(story)
