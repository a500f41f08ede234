"""Conditional writes of both clients against a scripted cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from quorate.base.errors import ConditionNotMet, OutcomeUnknown
from tests.support.protocols.client_fakes import CLOSE_CONNECTION, FakeCluster, get_reply, parse_options
from tests.support.protocols.client_flavours import connected_client

NOW_MS = 1_700_000_000_000


@pytest.fixture(params=["sync", "async"])
def play(request: pytest.FixtureRequest) -> Callable[[Callable[[Any, FakeCluster], Awaitable[None]]], None]:
    """Returns a function that runs a scenario against a fake node, with each client in turn."""

    def run(scenario: Callable[[Any, FakeCluster], Awaitable[None]]) -> None:
        async def main(cluster: FakeCluster) -> None:
            async with connected_client(request.param, cluster.seeds, timeout_ms=1_000) as db:
                await scenario(db, cluster)

        with FakeCluster(1) as cluster:
            asyncio.run(main(cluster))

    return run


def test_the_client_sends_write_conditions_to_the_node(play) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        names = db.bucket("names")
        await names.put("k", {}, ttl=1, if_absent=True)
        await names.put("k", b"", if_present=True)
        await names.put("k", b"", if_context="tok")
        assert [parse_options(sent, 3)[b"IF"] for sent in cluster.sent(b"KV.PUT")] == [b"ABSENT", b"PRESENT", b"tok"]
        await names.delete("k", if_context="tok")
        assert parse_options(cluster.sent(b"KV.DEL")[0], 2)[b"IF"] == b"tok"

    play(scenario)


@pytest.mark.extended
def test_a_retried_if_absent_put_fails_if_another_client_has_written_the_key_meanwhile(play) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        (node,) = cluster.nodes
        node.script = lambda arguments: CLOSE_CONNECTION if arguments[0] == b"KV.PUT" else None
        with pytest.raises(OutcomeUnknown) as unknown:
            await db.bucket("names").put("k", 1, if_absent=True)
        taken_by = get_reply("c9", (b"2", "application/json", NOW_MS))
        node.script = lambda arguments: taken_by if arguments[0] == b"KV.PUT" else None
        with pytest.raises(ConditionNotMet) as taken:
            result = await asyncio.to_thread(unknown.value.retry)
            await result
        assert (taken.value.got.value, taken.value.got.context) == (2, "c9")

    play(scenario)


@pytest.mark.extended
def test_an_update_that_always_loses_the_race_gives_up(play) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        (node,) = cluster.nodes
        seen: list[int] = []
        node.script = lambda arguments: (
            get_reply("c9", (b"%d" % len(seen), "application/json", NOW_MS))
            if arguments[0] in (b"KV.GET", b"KV.PUT")
            else None
        )
        with pytest.raises(ConditionNotMet, match="other clients have changed the key") as outrun:
            await db.bucket("names").update("k", lambda value: seen.append(value) or value)
        assert outrun.value.got.context == "c9"
        assert seen == list(range(len(seen))) and 3 < len(seen) < 30, "each value once, with pauses"

    play(scenario)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("timeout_ms", [None, 1_000])
def test_a_contended_update_may_outlast_the_default_timeout_but_not_an_explicit_one(play, timeout_ms) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        (node,) = cluster.nodes
        seen: list[int] = []
        node.script = lambda arguments: (
            get_reply(f"c{len(seen)}", (b"1", "application/json", NOW_MS))
            if arguments[0] == b"KV.GET" or (arguments[0] == b"KV.PUT" and len(seen) < 28)
            else None
        )
        update = db.bucket("names").update("k", lambda value: seen.append(value) or value, timeout_ms=timeout_ms)
        if timeout_ms is None:
            assert await update == 1
        else:
            with pytest.raises(ConditionNotMet):
                await update

    play(scenario)
