"""Conditional writes, atomic updates and locks of the Python clients."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from time import monotonic
from typing import Any

import pytest

import quorate
from quorate.base.errors import CallerError, ConditionNotMet, LockNotHeld
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster
from tests.support.protocols.client_flavours import connected_client

pytestmark = pytest.mark.integration

Play = Callable[[Callable[[Any], Awaitable[None]]], None]
EACH_KIND_OF_BUCKET = pytest.mark.parametrize("bucket", ["names", "claims"], ids=["none", "siblings"])


@pytest.fixture(scope="module")
def nodes(shared_cluster: Cluster) -> Cluster:
    with quorate.connect(shared_cluster.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        db.bucket("names").configure(conflicts="none")
    return shared_cluster


@pytest.fixture(params=["sync", "async"])
def play(request: pytest.FixtureRequest, nodes: Cluster) -> Iterator[Play]:
    """Run a scenario with a client of each flavour."""

    def run(scenario: Callable[[Any], Awaitable[None]]) -> None:
        async def main() -> None:
            client: AbstractAsyncContextManager[Any] = connected_client(
                request.param, nodes.addresses, timeout_ms=10_000
            )
            async with client as db:
                await scenario(db)

        asyncio.run(main())

    yield run
    with quorate.connect(nodes.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        names = db.bucket("names")
        for key in ("ann", "visits"):
            names.delete(key)


def test_a_failed_condition_raises_an_error_with_the_current_value(play: Play) -> None:
    async def scenario(db: Any) -> None:
        names = db.bucket("names")
        with pytest.raises(ConditionNotMet, match="the key holds nothing") as nothing:
            await names.put("ann", 1, if_present=True)
        assert not nothing.value.got
        first = await names.put("ann", {"id": 1}, if_absent=True)
        with pytest.raises(ConditionNotMet) as taken:
            await names.put("ann", {"id": 2}, if_absent=True)
        assert taken.value.got.value == {"id": 1}
        assert taken.value.got.context == first
        second = await names.put("ann", {"id": 3}, if_context=first)
        for late in ({"if_context": first}, {"context": first}):
            with pytest.raises(ConditionNotMet):
                await names.put("ann", {"id": 4}, **late)
            with pytest.raises(ConditionNotMet):
                await names.delete("ann", **late)
        assert (await names.get("ann")).value == {"id": 3}
        await names.delete("ann", if_context=second)
        assert not await names.get("ann")
        await names.put("ann", {"id": 5}, context=(await names.get("ann")).context)

    play(scenario)


def test_conditions_work_in_an_always_writable_bucket(play: Play) -> None:
    async def scenario(db: Any) -> None:
        claims = db.bucket("claims")
        racing = [claims.put("ann", number, if_absent=True) for number in range(4)]
        outcomes = await asyncio.gather(*racing, return_exceptions=True)
        [context] = [one for one in outcomes if not isinstance(one, ConditionNotMet)]
        assert (await claims.get("ann")).value == outcomes.index(context)
        await claims.delete("ann", if_context=context)
        with pytest.raises(ConditionNotMet):
            await claims.put("ann", 1, if_present=True)
        with pytest.raises(CallerError, match="give only one of"):
            await db.bucket("names").put("alice", 1, if_absent=True, if_present=True)

    play(scenario)


def test_concurrent_conditional_updates_lose_no_write(play: Play) -> None:
    async def scenario(db: Any) -> None:
        names = db.bucket("names")

        async def count() -> None:
            for _ in range(10):
                await names.update("visits", lambda visits: (visits or 0) + 1)

        await asyncio.gather(*[count() for _ in range(10)])
        assert (await names.get("visits")).value == 100

    play(scenario)


@EACH_KIND_OF_BUCKET
def test_only_one_client_holds_a_lock_and_its_fencing_tokens_increase(play: Play, bucket: str) -> None:
    async def scenario(db: Any) -> None:
        names = db.bucket(bucket)
        tokens = []
        for _ in range(3):
            began_s = monotonic()
            async with names.lock("job") as lock:
                tokens.append(lock.token)
                left_s = lock.seconds_left
                assert 10 - (monotonic() - began_s) <= left_s <= 10
                with pytest.raises(LockNotHeld, match=r"is held by .*, process"):
                    await names.lock("job", timeout=0).acquire()
                await lock.extend()
                assert lock.token == tokens[-1]
            assert not lock.token and not await names.get("job")
        tokens.append(await names.lock("job", ttl=1).acquire())
        async with names.lock("job") as later:  # This client waits until the other's lock has expired.
            tokens.append(later.token)
        await names.delete("job")
        tokens.append(await names.lock("job", ttl=1).acquire())
        assert tokens == sorted(set(tokens))

    play(scenario)


@EACH_KIND_OF_BUCKET
def test_a_client_does_not_release_a_lock_that_it_has_lost(play: Play, bucket: str) -> None:
    async def scenario(db: Any) -> None:
        names = db.bucket(bucket)
        lost = names.lock("lost", ttl=1)
        await lost.acquire()
        other = names.lock("lost")
        assert await other.acquire() > 0
        with pytest.raises(LockNotHeld, match="has expired, and another client has taken it"):
            await lost.extend()
        with pytest.raises(CallerError, match="not held"):
            await lost.release()
        await other.release()

        expired = names.lock("lost", ttl=1)
        await expired.acquire()
        while ended := await names.get("lost"):
            pass
        await expired.extend()
        renewed = await names.get("lost")
        assert renewed.context != ended.context
        assert renewed or not expired.seconds_left, "only its next expiry can have removed it"
        await expired.release()

        overtaken = names.lock("lost", ttl=1)
        await overtaken.acquire()
        await other.acquire()
        await other.release()
        with pytest.raises(LockNotHeld):
            await overtaken.extend()

    play(scenario)


def test_an_exception_inside_a_lock_block_is_not_masked_by_the_release(play: Play) -> None:
    async def scenario(db: Any) -> None:
        names = db.bucket("names")
        for error in (LockNotHeld, ZeroDivisionError):
            with pytest.raises(error):
                async with names.lock("job"):
                    await names.put("job", "another holder")
                    if error is ZeroDivisionError:
                        raise error
            await names.delete("job")

    play(scenario)


def test_acquiring_a_lock_needs_a_positive_ttl(play: Play) -> None:
    async def scenario(db: Any) -> None:
        with pytest.raises(CallerError, match="whole number of seconds"):
            await db.bucket("names").lock("job", ttl=0)

    play(scenario)
