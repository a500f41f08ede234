"""`update` proceeds after a failed read only with `may_start_empty`, and if its write can only add a sibling."""

import asyncio
import json

import pytest

from quorate.base.errors import CallerError, QuorateError, Unavailable
from tests.support.protocols.client_fakes import FakeCluster
from tests.support.protocols.client_flavours import connected_client

SIBLINGS_PROPERTIES = {"conflicts": "siblings", "strict": False}
UNAVAILABLE_READ_REPLY = b"-UNAVAILABLE 1 of 2 replicas answered the read\r\n"


def update_with_failing_read(
    flavour: str,
    properties: dict | None,
    merge,
    read_reply: bytes = UNAVAILABLE_READ_REPLY,
    may_start_empty: bool = True,
) -> tuple[object, list]:
    """The result of an update whose read fails, or its error, and the puts that it has sent."""
    document = json.dumps(properties).encode()
    bucket = b"$%d\r\n%b\r\n" % (len(document), document) if properties else b"-UNAVAILABLE not serving\r\n"

    async def main(cluster: FakeCluster) -> object:
        async with connected_client(flavour, cluster.seeds, timeout_ms=500) as db:
            try:
                return await db.bucket("carts").update(
                    "ann", lambda old: [*(old or ()), "eggs"], merge, timeout_ms=200, may_start_empty=may_start_empty
                )
            except QuorateError as error:
                return error

    with FakeCluster() as cluster:
        for node in cluster.nodes:
            node.script = lambda arguments: {b"KV.GET": read_reply, b"KV.BUCKET": bucket}.get(arguments[0])
        return asyncio.run(main(cluster)), cluster.sent(b"KV.PUT")


@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_an_update_that_cannot_read_in_a_partition_writes_a_sibling(flavour: str) -> None:
    result, (put,) = update_with_failing_read(flavour, SIBLINGS_PROPERTIES, list.__add__)
    assert result == ["eggs"]
    assert put[put.index(b"CTX") + 1] == b""


@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_an_update_does_not_start_empty_by_default(flavour: str) -> None:
    result, puts = update_with_failing_read(flavour, SIBLINGS_PROPERTIES, list.__add__, may_start_empty=False)
    assert isinstance(result, Unavailable) and not puts


def test_an_update_that_may_start_empty_needs_a_merge_function() -> None:
    result, puts = update_with_failing_read("async", SIBLINGS_PROPERTIES, None)
    assert isinstance(result, CallerError) and not puts


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("properties", "merge", "read_reply"),
    [
        (SIBLINGS_PROPERTIES, list.__add__, b"-OVERLOADED retry-after-ms=1000 too many requests\r\n"),
        (SIBLINGS_PROPERTIES | {"conflicts": "lww"}, list.__add__, UNAVAILABLE_READ_REPLY),
        (SIBLINGS_PROPERTIES | {"conflicts": "none"}, list.__add__, UNAVAILABLE_READ_REPLY),
        (SIBLINGS_PROPERTIES | {"strict": True}, list.__add__, UNAVAILABLE_READ_REPLY),
        (SIBLINGS_PROPERTIES | {"becomes": {"conflicts": "lww"}}, list.__add__, UNAVAILABLE_READ_REPLY),
        (None, list.__add__, UNAVAILABLE_READ_REPLY),
    ],
    ids=["overloaded", "lww", "none", "strict", "converting", "unknown bucket"],
)
def test_an_update_with_a_failed_read_writes_nothing_if_it_could_overwrite_data(
    properties: dict | None, merge, read_reply: bytes
) -> None:
    result, puts = update_with_failing_read("async", properties, merge, read_reply)
    assert isinstance(result, Unavailable) and not puts
