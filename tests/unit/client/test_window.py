"""Large calls wait for room in bytes, and their time limit starts afterwards."""

import asyncio
import itertools
import tracemalloc

import pytest

import quorate
import quorate.aio
from quorate.base.limits import MIB
from quorate.client.policy.window import CLOSED, WINDOW_BYTES, ByteWindow, Place
from quorate.client.wire import commands
from quorate.client.wire.commands import get_command, put_command
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS, ThreadProxy

LIMIT_MS = 1_000


def put(value, context=None, ttl=None):
    return put_command(b"b", "k", value, 10**18, context, None, ttl, None, None, False)


class Caller:
    def __init__(self, window, command, now_ms=0, limit_ms=LIMIT_MS):
        self.command, self.reason = command, None
        self.place = Place([command], limit_ms, now_ms, lambda reason: setattr(self, "reason", reason))
        window.join(self.place)

    def end(self, window, outcome, now_ms):
        assert self.reason == ""
        window.note_outcome(self.command, outcome, now_ms)
        window.leave(self.place, now_ms)


def admitted(callers):
    return sum(one.reason == "" for one in callers)


@pytest.mark.parametrize(("size", "count"), [(MIB // 2, 4), (MIB, 2), (2 * WINDOW_BYTES, 1)])
def test_calls_wait_for_as_long_as_the_cluster_answers_those_ahead(size, count):
    window, value = ByteWindow(), bytes(size)
    callers = [Caller(window, put(value)) for _ in range(100)]
    for number, caller in enumerate(callers):
        assert admitted(callers) == min(number + count, 100)
        window.fail_overdue(900 * number + 899)
        caller.end(window, b"context", 900 * number + 900)


def test_all_waiting_calls_fail_soon_if_those_ahead_fail():
    window, value = ByteWindow(), bytes(WINDOW_BYTES)
    callers = [Caller(window, put(value)) for _ in range(100)]
    for number in range(2):
        callers[number].end(window, quorate.Unavailable("down"), 900 * number + 900)
        window.fail_overdue(900 * number + 900)
    assert callers[-1].reason is None
    window.fail_overdue(2 * LIMIT_MS)
    assert all(one.reason for one in callers[3:])


def test_a_call_with_a_long_time_limit_does_not_block_the_others():
    window, value = ByteWindow(), bytes(WINDOW_BYTES)
    Caller(window, put(value), limit_ms=60_000)
    hurried, last = Caller(window, put(value)), Caller(window, put(value))
    window.fail_overdue(LIMIT_MS)
    window.close()
    assert (hurried.reason, last.reason) == ("", CLOSED)


def test_the_newest_call_goes_first_while_callers_give_up():
    window, value = ByteWindow(), bytes(WINDOW_BYTES)
    running, cancelled, old, new = (Caller(window, put(value), now_ms) for now_ms in (0, 0, 100, 400))
    window.leave(cancelled.place, 500)
    running.end(window, b"context", 500)
    assert (old.reason, new.reason) == (None, "")


def test_reads_are_limited_only_while_replies_are_large():
    window, get = ByteWindow(), get_command(b"b", "k", None)
    window.note_arrival(MIB)
    callers = [Caller(window, get) for _ in range(40)]
    assert admitted(callers) == 2
    for caller in callers:
        caller.end(window, [b"context", [[b"small"]]], 0)
    assert not window.is_large(get)


@pytest.mark.sources
@pytest.mark.parametrize("value", [b"\r\n$0\r\n" * 9_000, "text" * 9_000, "größe" * 9_000, ["json"] * 9_000], ids=type)
@pytest.mark.parametrize("options", [{}, {"context": "abc"}, {"ttl": 5}])
def test_a_large_put_is_sent_like_a_small_one(value, options, monkeypatch):
    large = put(value, **options).payload(100, 5)
    monkeypatch.setattr(commands, "LARGE_BYTES", MIB)
    assert large == put(value, **options).payload(100, 5)


WRITES = {
    "put": lambda bucket, key, value: bucket.put(key, value),
    "map": lambda bucket, key, value: bucket.map(key).put("field", value),
    "set": lambda bucket, key, value: bucket.set(key).add(value),
}


@pytest.mark.parametrize(
    ("write", "value"),
    [("put", bytes(MIB)), ("put", "ö" * MIB), ("put", bytearray(MIB)), ("map", "x" * MIB), ("set", "x" * MIB)],
    ids=lambda one: one[:3] if isinstance(one, str) else type(one).__name__,
)
def test_queued_writes_hold_few_copies_and_end_if_the_cluster_is_silent(write, value):
    async def main(cluster):
        async with quorate.aio.connect(cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
            cluster.nodes[0].script = lambda _: NEVER_REPLY
            db._calls.timeout_ms = 60
            puts = [WRITES[write](db.bucket("b"), f"k{number}", value) for number in range(150)]
            return await asyncio.gather(*puts, return_exceptions=True)

    with FakeCluster(1) as cluster:
        tracemalloc.start()
        try:
            errors = asyncio.run(main(cluster))
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert {type(one) for one in errors} <= {quorate.OutcomeUnknown, quorate.Unavailable}
    assert type(errors[-1]) is quorate.Unavailable
    assert peak_bytes < 90 * MIB


@pytest.mark.parametrize("is_async", [True, False])
def test_a_read_that_fails_in_an_unexpected_flood_of_replies_starts_again(is_async):
    # Without a new start, the call would end: the node asks for a pause that exceeds its time limit.
    refusals = [b"-OVERLOADED retry-after-ms=99999 %b\r\n" % (b"x" * 300_000)]

    async def main(cluster):
        connect = quorate.aio.connect if is_async else lambda *a, **named: ThreadProxy(quorate.connect(*a, **named))
        async with connect(cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
            await db.bucket("b").put("k", bytes(MIB))
            assert (await db.bucket("b").get("k")).value == bytes(MIB)

    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: refusals.pop() if arguments[0] == b"KV.GET" and refusals else None
        asyncio.run(main(cluster))


class Salting:
    """A codec that never encodes a value the same way twice, like one that encrypts."""

    def __init__(self):
        self._salts = itertools.count()

    def encode(self, value):
        return b"%d:%b" % (next(self._salts), value), ""


def test_all_attempts_at_a_write_that_was_encoded_late_send_the_same_value():
    command = put_command(b"b", "k", bytes(MIB), 10**18, None, None, None, None, Salting(), False)
    command.queue_behind(1_000)
    command.prepare()
    first = command.payload(100, 5)
    assert b"\r\n1:\0" in first
    command.may_be_done = True
    command.queue_behind(1_000)  # The caller repeats it.
    command.prepare()
    assert command.payload(100, 5)[:MIB] == first[:MIB]


def test_large_writes_to_collections_arrive_whole():
    seen, text = [], "x" * 20_000

    def script(arguments):
        if arguments[0] in (b"HSET", b"SADD"):
            seen.append(list(arguments))
            return b":1\r\n"
        return None

    with FakeCluster(1) as cluster, quorate.connect(cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
        cluster.nodes[0].script = script
        db.bucket("b").map("m").update({"a": text, "b": [1]})
        db.bucket("b").set("s").add(text, "")
    assert seen == [[b"HSET", b"b:m", b"a", text.encode(), b"b", b"[1]"], [b"SADD", b"b:s", text.encode(), b""]]


@pytest.mark.parametrize(("is_limit_default", "limit_ms"), [(True, 3_048), (False, LIMIT_MS)])
def test_only_the_default_time_limit_grows_with_the_value(is_limit_default, limit_ms):
    command = put(bytes(8 * MIB))
    command.is_limit_default = is_limit_default
    assert Caller(ByteWindow(), command).place.limit_ms == pytest.approx(limit_ms, abs=1)
