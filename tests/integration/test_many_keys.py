"""`get_many`, `put_many` and `delete_many` of both Python clients, on real nodes."""

import asyncio

import pytest

from quorate import BatchError, CallerError, ConditionNotMet, WrongType
from quorate.base.limits import VALUE_BYTES_MAX_DEFAULT
from quorate.client.write_context import WriteContext
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS
from tests.support.processes.local_clusters import three_nodes
from tests.support.protocols.client_flavours import connected_client

pytestmark = pytest.mark.integration


def test_many_keys_are_written_read_and_deleted(with_each_client):
    async def scenario(db, name):
        bucket = db.bucket(name)
        values = {f"k{number}": number for number in range(250)} | {b"large": bytes(300_000), "last": "text"}
        contexts = await bucket.put_many(values, ttl=600)
        found = await bucket.get_many([*values, "absent", "k0"])
        assert not found.pop("absent")
        assert [(key, got.value, got.context) for key, got in found.items()] == [
            (key, value, contexts[key]) for key, value in values.items()
        ]
        assert 0 < await bucket.ttl("last") <= 600
        assert {type(outcome) for outcome in (await bucket.delete_many(iter(values))).values()} == {WriteContext}
        assert not any((await bucket.get_many(values)).values())
        assert await bucket.put_many({}) == await bucket.delete_many([]) == {}

    with_each_client(scenario)


def test_each_key_of_a_batch_call_has_its_own_outcome(with_each_client):
    async def scenario(db, name):
        bucket = db.bucket(name)
        await bucket.configure(conflicts="none")
        seen = await bucket.put_many({"a": 1, "b": 1})
        await bucket.put("b", 2)
        with pytest.raises(BatchError) as raised:
            await bucket.put_many({"a": 3, "b": 3, "c": bytes(VALUE_BYTES_MAX_DEFAULT + 1), "d": 3}, contexts=seen)
        outcomes = raised.value.outcomes
        assert [type(outcome) for outcome in outcomes.values()] == [
            WriteContext,
            ConditionNotMet,
            CallerError,
            WriteContext,
        ]
        assert outcomes["b"].got.value == 2
        with pytest.raises(BatchError) as raised:
            await bucket.delete_many(["a", "d"], contexts=seen)
        assert [type(outcome) for outcome in raised.value.outcomes.values()] == [ConditionNotMet, WriteContext]
        assert [got.value for got in (await bucket.get_many([*"abcd"])).values()] == [3, 2, None, None]
        with pytest.raises(WrongType, match="'b'"):
            _ = (await db.bucket(name, type=str).get_many(["b"]))["b"].value

    with_each_client(scenario)


def test_a_batch_call_with_an_invalid_argument_writes_nothing(with_each_client):
    async def scenario(db, name):
        bucket = db.bucket(name)
        await bucket.put("a", 1)
        for values in ({"a": 2, "b": object()}, {"a": 2, 7: 2}, [("a", 2)]):
            with pytest.raises(CallerError):
                await bucket.put_many(values)
        for keys in ("a", ["a", None]):
            with pytest.raises(CallerError):
                await bucket.delete_many(keys)
        assert (await bucket.get("a")).value == 1

    with_each_client(scenario)


def test_batch_calls_continue_when_a_node_is_killed():
    async def main(cluster):
        options = {"timeout_ms": PATIENT_TIMEOUT_MS}
        async with (
            connected_client("sync", cluster.nodes["n1"].address, **options) as one,
            connected_client("async", cluster.nodes["n1"].address, **options) as other,
        ):
            values = {f"k{number}": number for number in range(150)}
            await one.bucket("b").put_many(dict.fromkeys(values, "old"))
            cluster.kill("n2")
            assert {type(outcome) for outcome in (await one.bucket("b").put_many(values)).values()} == {WriteContext}
            assert {key: got.value for key, got in (await other.bucket("b").get_many(values)).items()} == values

    with three_nodes() as cluster:
        asyncio.run(main(cluster))
