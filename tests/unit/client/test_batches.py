"""Batches of both clients against a scripted cluster, whose nodes fail."""

import asyncio
import pickle
from collections import Counter

import pytest

from quorate import BatchError, CallerError, OutcomeUnknown, Unavailable
from quorate.client.write_context import WriteContext
from tests.support.protocols.client_fakes import CLOSE_CONNECTION, NEVER_REPLY, FakeCluster, parse_options
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS, connected_client

VALUES = {f"k{number}": number for number in range(30)}


@pytest.fixture(params=["sync", "async"])
def play(request):
    """Returns a function that runs a scenario against a fake cluster, with each client in turn."""

    def run(scenario, nodes):
        async def main(cluster):
            async with connected_client(request.param, cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
                await scenario(db.bucket("b"), cluster, request.param)

        with FakeCluster(nodes) as cluster:
            asyncio.run(main(cluster))

    return run


def test_batch_requests_are_sent_before_any_reply_has_arrived(play):
    async def scenario(bucket, cluster, _):
        held = []

        def answer_all_at_the_end(arguments):
            if arguments[0] != b"KV.GET":
                return None
            held.append(cluster.answer(arguments))
            return b"".join(held) if len(held) == len(VALUES) else NEVER_REPLY

        await bucket.put_many(VALUES)
        cluster.nodes[0].script = answer_all_at_the_end
        assert {key: got.value for key, got in (await bucket.get_many(VALUES)).items()} == VALUES

    play(scenario, 1)


@pytest.mark.parametrize(
    "fault", [CLOSE_CONNECTION, NEVER_REPLY, b"-UNKNOWN no quorum\r\n", b"-OVERLOADED retry-after-ms=1\r\n"]
)
def test_writes_to_a_failed_node_are_retried_elsewhere_with_the_same_ids(play, fault):
    async def scenario(bucket, cluster, _):
        cluster.nodes[1].script = lambda arguments: fault if arguments[0] == b"KV.PUT" else None
        outcomes = await bucket.put_many(VALUES, timeout_ms=800)
        assert {type(outcome) for outcome in outcomes.values()} == {WriteContext}
        assert cluster.nodes[1].sent(b"KV.PUT")
        assert len({(put[1], parse_options(put, 3)[b"OP"]) for put in cluster.sent(b"KV.PUT")}) == len(VALUES)
        assert {key: got.value for key, got in (await bucket.get_many(VALUES)).items()} == VALUES

    play(scenario, 4)


def test_an_unknown_outcome_is_reported_and_can_be_retried(play):
    async def scenario(bucket, cluster, flavour):
        errors = {b"b:k1": b"-UNKNOWN no quorum\r\n", b"b:k2": b"-ERR refused\r\n"}
        cluster.nodes[0].script = lambda arguments: errors.get(arguments[1]) if arguments[1:] else None
        with pytest.raises(BatchError) as raised:
            await bucket.put_many(VALUES, timeout_ms=150)
        outcomes = raised.value.outcomes
        assert list(pickle.loads(pickle.dumps(raised.value)).errors) == ["k1", "k2"]
        kinds = [WriteContext, OutcomeUnknown, CallerError, *[WriteContext] * 27]
        assert [type(outcome) for outcome in outcomes.values()] == kinds
        with pytest.raises(CallerError):
            await bucket.get_many(["k0", "k2"])
        errors.clear()
        retried = outcomes["k1"].retry(LONG_TIMEOUT_MS)
        assert isinstance(retried if flavour == "sync" else await retried, str)
        assert len({parse_options(put, 3)[b"OP"] for put in cluster.sent(b"KV.PUT") if put[1] == b"b:k1"}) == 1

    play(scenario, 1)


def test_a_large_delete_many_sends_no_more_batches_after_its_first_batch_times_out(play):
    async def scenario(bucket, cluster, _):
        cluster.nodes[0].script = lambda arguments: NEVER_REPLY if arguments[0] == b"KV.DEL" else None
        with pytest.raises(BatchError) as raised:
            await bucket.delete_many(map(str, range(1000)), timeout_ms=100)
        assert Counter(map(type, raised.value.outcomes.values())) == {OutcomeUnknown: 100, Unavailable: 900}
        assert len({delete[1] for delete in cluster.sent(b"KV.DEL")}) <= 100

    play(scenario, 1)
