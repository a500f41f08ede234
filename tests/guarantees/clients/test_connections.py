"""The Python clients find their own cluster behind bad seeds, and never write to another."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from time import monotonic
from typing import Any

import pytest

from quorate.base.errors import CallerError, OutcomeUnknown, QuorateError, Unavailable
from quorate.client.connections import dns
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.processes.free_ports import held_port
from tests.support.protocols.client_fakes import CLOSE_CONNECTION, CLUSTER_ID, NEVER_REPLY, FakeCluster, parse_options
from tests.support.protocols.client_flavours import connected_client, repeat_if_stalled

pytestmark = [pytest.mark.parametrize("flavour", ["sync", "async"]), pytest.mark.usefixtures("steady_clock")]


# --- Seeds and retries. Compare node-redis#3252.


TOO_MANY_CLIENTS_REPLY = b"-ERR max number of clients reached\r\n"
UNKNOWN_COMMAND = b"-ERR unknown command 'KV.RING'\r\n"
WEB_SERVER_REPLY = b"HTTP/1.1 400 Bad Request\r\n\r\n"

BAD_SEEDS = {
    "full": (TOO_MANY_CLIENTS_REPLY, "has reached its connection limit"),
    "a plain Redis": (UNKNOWN_COMMAND, "not the client port of a Quorate node"),
    "a web server": (WEB_SERVER_REPLY, "not the client port of a Quorate node (the reply is HTTP"),
    "silent": (NEVER_REPLY, "no answer|no connection"),
    "closes": (CLOSE_CONNECTION, "this is its client port, not its peer port"),
    "not a ring": (b"$2\r\n{}\r\n", "not a ring"),
}


@contextmanager
def bad_seeds() -> Iterator[dict[str, str]]:
    """Return a seed of every bad kind, as a map from its address to the expected text of its error."""
    with ExitStack() as stack, held_port() as unused:
        found = {f"127.0.0.1:{unused}": "refused", "no-such-host.invalid:7401": "no connection"}
        for reply, words in BAD_SEEDS.values():
            seed = stack.enter_context(FakeCluster(1))
            seed.nodes[0].script = lambda arguments, reply=reply: reply
            found[seed.seeds] = words
        locked = stack.enter_context(FakeCluster(1, password="another"))
        yield found | {locked.seeds: "Authentication required"}


def test_a_client_finds_the_one_good_seed_among_all_kinds_of_bad_ones(flavour: str) -> None:
    async def main(good: FakeCluster, seeds: list[str]) -> None:
        async with connected_client(flavour, ",".join([*seeds, good.seeds]), timeout_ms=20_000) as db:
            await db.bucket("b").put("k", 1)
            assert good.values

    with bad_seeds() as bad, FakeCluster(1) as good:
        asyncio.run(main(good, list(bad)))


def test_a_name_server_that_never_answers_does_not_hold_up_a_call(
    flavour: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = threading.Event()
    look_up = dns.addresses_of

    def addresses_of(host: str, port: int, flags: int = 0) -> list[dns.Address]:
        if host == "slow.example" and not flags:
            answers.wait()
        return look_up("127.0.0.1", port, flags) if host == "two.example" and not flags else look_up(host, port, flags)

    async def main(good: FakeCluster) -> None:
        seeds = f"slow.example:7401,two.example:{good.ports[0]}"
        async with connected_client(flavour, seeds, timeout_ms=20_000) as db:
            await db.bucket("b").put("k", 1)
        with pytest.raises(Unavailable, match=r"slow\.example"):
            async with connected_client(flavour, "slow.example:7401", timeout_ms=100):
                pass

    monkeypatch.setattr(dns, "addresses_of", addresses_of)
    try:
        with FakeCluster(1) as good:
            asyncio.run(main(good))
    finally:
        answers.set()


def test_if_all_seeds_are_bad_the_error_names_each_with_its_reason(flavour: str) -> None:
    async def main(bad: dict[str, str]) -> None:
        with pytest.raises(CallerError) as caught:  # One of the seeds asks for a password.
            async with connected_client(flavour, ",".join(bad), timeout_ms=2_000):
                pass
        told = dict(each.split(": ", 1) for each in str(caught.value).split(": ", 1)[1].split("; "))
        assert told.keys() == bad.keys()
        for address, words in bad.items():
            assert any(word in told[address] for word in words.split("|")), (address, told[address])

    with bad_seeds() as bad:
        asyncio.run(main(bad))


def test_a_permanent_connection_error_is_raised_without_waiting_for_the_timeout(flavour: str) -> None:
    async def main(seeds: list[str]) -> None:
        with pytest.raises(CallerError, match=r"Authentication required.*not the client port"):
            async with connected_client(flavour, ",".join(seeds), timeout_ms=60_000):
                pass

    with FakeCluster(1, password="secret") as locked, FakeCluster(1) as redis:
        redis.nodes[0].script = lambda arguments: UNKNOWN_COMMAND
        began = monotonic()
        asyncio.run(main([locked.seeds, redis.seeds]))
        assert monotonic() - began < 60


@pytest.mark.extended
@pytest.mark.parametrize(
    "trouble", [b"-UNAVAILABLE 1 of 2 replicas answered\r\n", TOO_MANY_CLIENTS_REPLY, CLOSE_CONNECTION]
)
def test_a_client_call_succeeds_after_more_failed_attempts_than_there_are_nodes(flavour: str, trouble: object) -> None:
    """All attempts carry the same operation id, whatever their outcomes."""
    left = 15

    def script(arguments: list[bytes]) -> object:
        nonlocal left
        if arguments[0] not in (b"KV.PUT", b"KV.GET"):
            return None
        left -= 1
        return trouble if left >= 0 else None

    async def main(cluster: FakeCluster) -> None:
        nonlocal left
        async with connected_client(flavour, cluster.seeds, timeout_ms=60_000) as db:
            for node in cluster.nodes:
                node.script = script
            await db.bucket("b").put("k", 1)
            assert len({parse_options(arguments, 3)[b"OP"] for arguments in cluster.sent(b"KV.PUT")}) == 1
            left = 15
            assert (await db.bucket("b").get("k")).value == 1

    with FakeCluster(3) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
def test_a_write_with_a_lost_reply_stays_unknown_even_if_its_retries_are_refused(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        replies = [CLOSE_CONNECTION]

        def script(arguments: list[bytes]) -> object:
            if arguments[0] != b"KV.PUT":
                return None
            return replies.pop() if replies else b"-UNAVAILABLE nobody answers\r\n"

        async with connected_client(flavour, cluster.seeds, timeout_ms=500) as db:
            for node in cluster.nodes:
                node.script = script
            with pytest.raises(OutcomeUnknown, match="lost"):
                await db.bucket("b").put("k", 1)
            with pytest.raises(Unavailable):
                await repeat_if_stalled(lambda: db.bucket("b").put("k", 1))

    with FakeCluster(2) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
@pytest.mark.integration
def test_client_calls_succeed_across_a_short_outage_of_the_cluster(flavour: str, cluster: RealCluster) -> None:
    async def main() -> None:
        async with connected_client(flavour, ",".join(cluster.addresses), timeout_ms=60_000) as db:
            bucket = db.bucket("b")
            await bucket.put("k", 0)
            for number in (1, 2, 3):
                cluster.node(number).terminate()
            calls: list[Any] = [asyncio.create_task(bucket.put(f"k{number}", number)) for number in range(20)]
            calls.append(asyncio.create_task(bucket.get("k")))
            late = asyncio.create_task(_connect_and_get(flavour, cluster))
            starting = threading.Thread(target=cluster.start)
            starting.start()
            await asyncio.gather(*calls, late)
            await asyncio.to_thread(starting.join)
            assert [(await bucket.get(f"k{number}")).value for number in range(20)] == list(range(20))

    asyncio.run(main())


async def _connect_and_get(flavour: str, cluster: RealCluster) -> None:
    async with connected_client(flavour, ",".join(cluster.addresses), timeout_ms=60_000) as db:
        assert (await db.bucket("b").get("k")).value == 0


# --- Another cluster, or a plain Redis, takes over the addresses. Compare scylladb#14448.


OTHER_CLUSTER_ID = "d" * 32


def received_command_names(cluster: FakeCluster) -> set[bytes]:
    return {arguments[0] for node in cluster.nodes for arguments in node.commands}


async def assert_calls_refused(bucket: Any, words: str, kind: type[QuorateError] = Unavailable) -> None:
    """Check that reads and writes raise `kind`, with `words` in the error message."""
    # The read comes first: the client may not yet have seen that the old connections are gone.
    with pytest.raises(kind, match=words):
        await bucket.get("k", timeout_ms=300)
    for index in range(5):
        with pytest.raises(kind, match=words):
            await bucket.put(f"k{index}", index, timeout_ms=300)
    with pytest.raises(kind, match=words):
        await bucket.delete("k", timeout_ms=300)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("password", "their_password", "words"),
    [
        (None, None, f"belongs to cluster {OTHER_CLUSTER_ID}, not to {CLUSTER_ID}"),
        ("same", "same", f"belongs to cluster {OTHER_CLUSTER_ID}, not to {CLUSTER_ID}"),
        ("ours", None, f"belongs to cluster {OTHER_CLUSTER_ID}, not to {CLUSTER_ID}"),
        (None, "theirs", "Authentication required"),
        ("ours", "theirs", "wrong password"),
    ],
)
def test_no_request_reaches_another_cluster_at_the_same_addresses(
    flavour: str, password: str | None, their_password: str | None, words: str
) -> None:
    async def main(ours: FakeCluster) -> None:
        async with connected_client(flavour, ours.seeds, password=password) as db:
            bucket = db.bucket("b")
            await bucket.put("k", 1)
            for index in range(3):
                ours.kill(index)
            with FakeCluster(3, password=their_password, cluster_id=OTHER_CLUSTER_ID, ports=ours.ports) as theirs:
                await assert_calls_refused(bucket, words, CallerError if their_password == "theirs" else Unavailable)
                assert received_command_names(theirs) <= {b"AUTH", b"KV.CLUSTER"}, (
                    "nothing was sent but the question who they are"
                )
                assert theirs.sent(b"KV.CLUSTER") and theirs.values == {}
            for index in range(3):
                ours.revive(index)
            if their_password == "theirs":
                return  # The client waits for LOGIN_INTERVAL_MS before it logs in again.
            await bucket.put("back", 2)
            assert (await bucket.get("k")).value == 1, "the same client goes on with its own cluster"

    with FakeCluster(3, password=password) as ours:
        asyncio.run(main(ours))


def test_clients_avoid_an_address_that_another_cluster_has_taken_over(flavour: str) -> None:
    async def main(ours: FakeCluster) -> None:
        async with connected_client(flavour, ours.seeds) as db:
            bucket = db.bucket("b")
            ours.kill(1)
            with FakeCluster(1, password="theirs", cluster_id=OTHER_CLUSTER_ID, ports=ours.ports[1:2]) as theirs:
                for index in range(30):
                    await bucket.put(f"k{index}", index)
                assert len(ours.values) == 30
                assert received_command_names(theirs) <= {b"KV.CLUSTER"}

    with FakeCluster(3) as ours:
        asyncio.run(main(ours))


@pytest.mark.extended
def test_a_client_refuses_a_plain_redis_server_at_its_clusters_addresses(flavour: str) -> None:
    async def main(ours: FakeCluster) -> None:
        async with connected_client(flavour, ours.seeds) as db:
            await db.bucket("b").put("k", 1)
            ours.kill(0)
            ours.nodes[0].script = lambda arguments: b"-ERR unknown command '%b'\r\n" % arguments[0]
            ours.nodes[0].commands.clear()
            ours.revive(0)
            await assert_calls_refused(
                db.bucket("b"), "could not confirm that the node belongs to cluster .*: unknown command 'KV.CLUSTER'"
            )
            assert received_command_names(ours) == {b"KV.CLUSTER"}

    with FakeCluster(1) as ours:
        asyncio.run(main(ours))
