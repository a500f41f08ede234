"""`update` with a `merge` function reads again if its key has no room for another sibling."""

import asyncio
from itertools import count

import pytest

from quorate.api.resp.replies import caller_error
from quorate.base.errors import CallerError
from quorate.base.limits import RECORD_BYTES_MAX, SIBLINGS_MAX
from quorate.dynamo.quorum.quorum_put import limit_size
from quorate.dynamo.store.new_versions import limit_siblings
from quorate.dynamo.versions.record import Record
from tests.support.protocols.client_fakes import FakeCluster
from tests.support.protocols.client_flavours import connected_client


def refusal_of(check, *arguments) -> bytes:
    with pytest.raises(CallerError) as error:
        check(None, *arguments)
    return caller_error(error.value)


TOO_MANY = refusal_of(limit_siblings, Record({}, [None] * (SIBLINGS_MAX + 1)))
TOO_LARGE = refusal_of(limit_size, bytes(RECORD_BYTES_MAX + 1))


def update(flavour: str, refusals: list[bytes], merge) -> tuple[object, int]:
    """The result of an update whose first puts get `refusals`, or its error, and the number of its reads."""

    async def main(cluster: FakeCluster) -> object:
        async with connected_client(flavour, cluster.seeds) as db:
            try:
                return await db.bucket("carts").update("ann", lambda old: ["eggs"], merge, timeout_ms=200)
            except CallerError as error:
                return error

    with FakeCluster() as cluster:
        for node in cluster.nodes:
            node.script = lambda arguments: refusals.pop() if refusals and arguments[0] == b"KV.PUT" else None
        return asyncio.run(main(cluster)), len(cluster.sent(b"KV.GET"))


@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_an_update_with_merge_reads_again_at_either_limit(flavour: str) -> None:
    assert update(flavour, [TOO_MANY, TOO_LARGE], list.__add__) == (["eggs"], 3)


def test_an_update_reports_a_limit_that_outlasts_its_time() -> None:
    result, reads = update("async", [TOO_MANY] * 1_000, list.__add__)
    assert isinstance(result, CallerError) and reads > 1


@pytest.mark.parametrize(("refusal", "merge"), [(TOO_MANY, None), (b"-ERR the value is too large\r\n", list.__add__)])
def test_an_update_fails_immediately_if_another_read_cannot_help(refusal: bytes, merge) -> None:
    result, reads = update("async", [refusal], merge)
    assert isinstance(result, CallerError) and reads == 1


def test_a_write_that_may_have_been_done_waits_for_room_and_keeps_its_id() -> None:
    replies = [b"-UNKNOWN no answer\r\n"] + [TOO_MANY] * 3
    contexts = count()

    def script(arguments: list[bytes]) -> bytes | None:
        if arguments[0] == b"KV.GET":
            return b"*2\r\n$1\r\n%d\r\n*0\r\n" % next(contexts)
        return replies.pop(0) if replies and arguments[0] == b"KV.PUT" else None

    async def main(cluster: FakeCluster) -> object:
        async with connected_client("async", cluster.seeds) as db:
            return await db.bucket("carts").update("ann", lambda old: ["eggs"], list.__add__)

    with FakeCluster() as cluster:
        for node in cluster.nodes:
            node.script = script
        assert asyncio.run(main(cluster)) == ["eggs"]
        puts = cluster.sent(b"KV.PUT")
    assert (len(puts), len({put[put.index(b"OP") + 1] for put in puts})) == (5, 1)
