"""`OutcomeUnknown.retry`: the caller repeats a write that may have been done, and it still counts as one."""

import asyncio
import pickle
from typing import Any

import pytest

from quorate.base.errors import CallerError, OutcomeUnknown
from tests.support.protocols.client_fakes import FakeCluster
from tests.support.protocols.client_flavours import connected_client

UNKNOWN_OUTCOME_REPLY = b"-UNKNOWN 1 of 2 replicas answered\r\n"
WRITE_COMMANDS = (b"KV.PUT", b"KV.DEL")


def answer_writes_with(cluster: FakeCluster, reply: bytes | None) -> None:
    """Make all nodes answer writes with `reply`, or normally if it is None."""
    for node in cluster.nodes:
        node.script = lambda arguments: reply if arguments[0] in WRITE_COMMANDS else None


async def expect_unknown_outcome(call: Any) -> OutcomeUnknown:
    with pytest.raises(OutcomeUnknown) as caught:
        await call
    return caught.value


async def retry_write(error: OutcomeUnknown, flavour: str, **named: Any) -> Any:
    """Return the result of `retry`, which blocks in the synchronous client."""
    return await (error.retry(**named) if flavour == "async" else asyncio.to_thread(error.retry, **named))


@pytest.mark.extended
@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_a_write_is_retried_with_the_same_request(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds, timeout_ms=5_000) as db:
            carts = db.bucket("carts")
            for verb, write in (
                (b"KV.PUT", lambda: carts.put("alice", {"milk": 1}, "seen", ttl=60, timeout_ms=250)),
                (b"KV.DEL", lambda: carts.delete("alice", "seen", timeout_ms=250)),
                (b"KV.PUT", lambda: carts.update("alice", lambda cart: {"eggs": 6}, timeout_ms=250)),
            ):
                for node in cluster.nodes:
                    node.commands.clear()
                answer_writes_with(cluster, UNKNOWN_OUTCOME_REPLY)
                error = await expect_unknown_outcome(write())
                answer_writes_with(cluster, None)
                assert await retry_write(error, flavour) == f"c{cluster.context}"
                sent = [arguments[: arguments.index(b"TIMEOUT")] for arguments in cluster.sent(verb)]
                assert len(sent) > 1
                assert all(arguments == sent[0] for arguments in sent), "with the same operation id"

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


@pytest.mark.parametrize("flavour", ["sync", "async"])
@pytest.mark.parametrize(
    "reply", [b"-UNAVAILABLE n2 is down\r\n", b"-ERR too many siblings\r\n", UNKNOWN_OUTCOME_REPLY]
)
def test_a_refused_retry_leaves_the_outcome_of_the_first_attempt_unknown(flavour: str, reply: bytes) -> None:
    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds) as db:
            answer_writes_with(cluster, UNKNOWN_OUTCOME_REPLY)
            error = await expect_unknown_outcome(db.bucket("b").put("k", b"v", timeout_ms=250))
            answer_writes_with(cluster, reply)
            again = await expect_unknown_outcome(retry_write(error, flavour, timeout_ms=250))
            answer_writes_with(cluster, None)
            assert await retry_write(again, flavour)

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


def test_a_pickled_error_keeps_its_message_but_cannot_be_retried() -> None:
    """Task queues and process pools pickle errors to pass them on."""

    async def main(cluster: FakeCluster) -> OutcomeUnknown:
        async with connected_client("async", cluster.seeds) as db:
            answer_writes_with(cluster, UNKNOWN_OUTCOME_REPLY)
            return await expect_unknown_outcome(db.bucket("b").put("k", b"v", timeout_ms=250))

    with FakeCluster() as cluster:
        error = asyncio.run(main(cluster))
    copy = pickle.loads(pickle.dumps(error))
    assert str(copy) == str(error)
    with pytest.raises(CallerError, match="cannot be retried"):
        copy.retry()
