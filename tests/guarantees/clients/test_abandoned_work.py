"""Long work ends when its client has given up, and is never half-applied."""

from functools import partial
from operator import contains

import pytest

from quorate.base.admission.limit import never_gives_up
from quorate.base.failure import Failure
from quorate.data.run_command import outcome_of, run_command
from quorate.data.session import Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import strings
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.scenarios.isolated_sessions import CONFLICTS_NONE, Clients

MEMBERS = 20_000
STEP_MS = 50
"""How long the other work of the node takes in each iteration of its event loop."""
LEAVES_MS = 150
ENDLESS = "while true do end"
LONG_READS = ["SUNION one two", "SINTER one two", "SORT_RO one BY weight:*", "ZRANGE ranked 0 -1", "LCS text text"]
LONG_WRITES = [
    "SUNIONSTORE to one two",
    "ZUNIONSTORE to 2 ranked one",
    "SORT one BY weight:*",
    "ZRANGESTORE to ranked 0 -1",
]


class BusyNode(Clients):
    """A node with large collections, on which each pause of a command takes `STEP_MS`."""

    def __init__(self, monkeypatch, defaults=CONFLICTS_NONE):
        super().__init__(1, defaults)
        members = range(MEMBERS)
        scored = [word for number in members for word in (number, number)]
        self.client().together(
            ("SADD", "one", *members),
            ("SADD", "two", *members),
            ("ZADD", "ranked", *scored),
            ("SET", "text", "ab" * 4_000),
        )
        self.steps = 0
        database = self.servers[1].database
        scheduler = SlowScheduler(self, database.scheduler)
        monkeypatch.setattr(database, "scheduler", scheduler)
        monkeypatch.setattr(database.long_steps, "_scheduler", scheduler)

    def start(self, *commands):
        client = self.client()
        client.send(*commands)
        return client

    def steps_after(self, leave):
        """Call `leave` during the work, and count the steps that follow."""
        self.cluster.world.run(LEAVES_MS)
        assert self.steps, "the work has begun"
        leave()
        self.steps = 0
        self.cluster.world.run(1_000 * STEP_MS)
        return self.steps

    def call(self, *words):
        return self.start(words).replies(10 * STEP_MS)[0]


class SlowScheduler:
    def __init__(self, node, scheduler):
        self._node = node
        self.call_later = scheduler.call_later

    def call_soon(self, callback):
        self._node.steps += 1
        self.call_later(STEP_MS, callback)


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize("defaults", [CONFLICTS_NONE, BucketProperties(n=1, r=1, w=1)], ids=["none", "siblings"])
def test_a_long_command_stops_and_stores_nothing(monkeypatch, defaults):
    node = BusyNode(monkeypatch, defaults)
    for line in LONG_READS + LONG_WRITES:
        client = node.start(line)
        assert node.steps_after(client.hang_up if line in LONG_READS else client.close_its_side) <= 2, line
        assert "stopped" in client.replies(0)[0] if line in LONG_WRITES else not client.replies(0)
        assert node.call("EXISTS", "to") == 0


@pytest.mark.extended
def test_a_transaction_or_script_stops_as_a_whole(monkeypatch):
    node = BusyNode(monkeypatch)
    unions = "for _ = 1, 50 do redis.pcall('SUNION', 'one', 'two') end"  # One could end within a script's first step.
    catching = f"redis.call('SET', 'to', 1) {unions} redis.call('PUBLISH', 'news', 1)"
    listener = node.start("SUBSCRIBE news")
    for commands in (
        ["MULTI", "SET to 1", "SUNION one two", "SET other 1", "PUBLISH news 1", "EXEC"],
        [("EVAL", catching, 1, "to")],
        [("EVAL", f"redis.call('SET', 'to', 1) {ENDLESS}", 0)],
        [("EVAL", f"redis.call('PUBLISH', 'news', 1) while true do pcall(function() {ENDLESS} end) end", 0)],
    ):
        assert node.steps_after(node.start(*commands).close_its_side) <= 4, commands
        assert node.call("EXISTS", "to", "other") == 0 and not node.servers[1].scripts.long_runs
    assert node.steps_after(node.start(("EVAL_RO", ENDLESS, 0)).hang_up) <= 4
    assert len(listener.replies()) == 1


def test_a_stopped_transaction_commits_nothing_with_those_that_share_its_commit_group():
    node = Clients()
    key = (b"b", b"k")
    departed, outcomes = [], {}

    async def body(name, inside):
        await strings.append(inside, key, b"<" + name)
        departed.append(name)
        await outcome_of(inside, inside.pause())  # Like `redis.pcall`, this goes on after an error.
        await strings.append(inside, key, b">")

    for name in (b"first", b"patient", b"leaving"):
        session = Session(node.servers[1].database)
        session.gave_up = partial(contains, departed, name) if name == b"leaving" else never_gives_up
        run_command(session, atomically(session, [key], partial(body, name)), partial(outcomes.__setitem__, name))
    node.cluster.world.run(100)
    assert [name for name, outcome in outcomes.items() if isinstance(outcome, Failure)] == [b"leaving"]
    assert node.client().call("GET", "b:k") == b"<first><patient>"


@pytest.mark.extended
def test_the_long_write_of_a_client_that_sent_and_closed_runs(monkeypatch):
    node = BusyNode(monkeypatch)
    client = node.start("SUNIONSTORE to one two")
    client.close_its_side()
    assert client.replies(1_000 * STEP_MS) == [MEMBERS]
