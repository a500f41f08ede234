"""The import from Redis asks for no more than Redis has memory for, and stops if Redis loses data."""

from itertools import count
from types import SimpleNamespace

import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.base.limits import MIB
from quorate.cli.import_export.redis import source as source_module
from quorate.cli.import_export.redis.contents import plans
from quorate.cli.import_export.redis.servers import PageSizer, Server
from quorate.cli.import_export.redis.source import HealthWatcher, ReplyLimits, wait_for_primary

CACHE_INFO = {"maxmemory": 100 * MIB, "used_memory": 96 * MIB, "maxmemory_policy": "allkeys-lru", "evicted_keys": 7}
REPLICA_INFO = {"role": "slave", "master_link_status": "up", "slave_repl_offset": 14}


class ScriptedRedis(Server):
    """Answers INFO with `states` in order, and repeats the last. Answers other commands from `replies`."""

    def __init__(self, *states, replies=()):
        self.name, self.states, self.replies, self.sent_pipelines = "Redis", list(states), dict(replies), []

    def info(self):
        state = self.states.pop(0) if len(self.states) > 1 else self.states[0]
        return {name: str(value) for name, value in state.items()}

    def pipeline_commands(self, commands, window_bytes=0):
        self.sent_pipelines.append(list(commands))
        return iter([self.replies.get(command[0]) for command in self.sent_pipelines[-1]])


def check_health(**changes):
    server = ScriptedRedis(CACHE_INFO | {"role": changes.get("role")}, CACHE_INFO | changes)
    return HealthWatcher(server.info()).check(server)


def test_requests_to_redis_are_sized_to_fit_its_free_memory():
    room = check_health()
    assert 2 * room.page_bytes < room.element_bytes_max < 4 * MIB
    assert check_health(maxmemory=0) == ReplyLimits()


def test_a_redis_at_its_memory_limit_is_imported_only_if_reading_it_evicts_no_key():
    with pytest.raises(CallerError, match="full"):
        check_health(used_memory=100 * MIB)
    assert check_health(used_memory=101 * MIB, maxmemory_policy="noeviction").page_bytes > 0
    assert check_health(used_memory=101 * MIB, **REPLICA_INFO).page_bytes > 0


def test_an_eviction_or_a_lost_primary_ends_the_import():
    with pytest.raises(CallerError, match="evicted 1 "):
        check_health(evicted_keys=8)
    with pytest.raises(Unavailable, match="replica"):
        check_health(role="slave", master_link_status="down")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (REPLICA_INFO | {"master_replid": "a"}, REPLICA_INFO | {"master_replid": "b"}),
        (REPLICA_INFO | {"master_replid": "a"}, {"role": "master", "master_replid": "b"}),
        ({"role": "master", "master_replid": "a"}, REPLICA_INFO | {"master_replid": "b"}),
    ],
)
def test_a_change_of_role_or_of_the_primary_ends_the_import(before, after):
    server = ScriptedRedis(before, before, after)
    health = HealthWatcher(server.info())
    health.check(server)
    with pytest.raises(CallerError, match="--restart"):
        health.check(server)


def test_an_import_from_a_redis_replica_requires_recent_data_from_its_primary(monkeypatch):
    monkeypatch.setattr(source_module, "time", SimpleNamespace(monotonic=count().__next__))
    monkeypatch.setattr(source_module, "sleep_poll_interval", lambda: None)
    wait_for_primary(ScriptedRedis(*[REPLICA_INFO] * 10, REPLICA_INFO | {"slave_repl_offset": 28}), 0)
    with pytest.raises(Unavailable, match="nothing"):
        wait_for_primary(ScriptedRedis(REPLICA_INFO), 0)


def test_the_name_of_a_replica_is_printed_with_escapes(capsys):
    server = ScriptedRedis({"role": "slave"})
    server.name = "a\x9b2J"
    wait_for_primary(server, 0)
    shown = capsys.readouterr().err.strip()
    assert "is a replica" in shown and shown.isprintable()


def test_the_import_limits_the_redis_replies_in_flight():
    server = ScriptedRedis()
    sizes = [40, 40, 40, 500, 0, 0]
    assert len(list(server.pipeline_within([((b"GET", b"k"), size) for size in sizes], 100))) == len(sizes)
    assert [len(pipeline) for pipeline in server.sent_pipelines] == [2, 1, 1, 2]


@pytest.mark.parametrize("sizes", [[MIB // 2] * 50, [10] * 20_000 + [MIB // 2] * 50, [MIB // 2] * 50 + [10] * 20_000])
def test_pages_read_from_redis_stay_small_wherever_the_large_elements_are(sizes):
    pace, done, pages = PageSizer(left=len(sizes), unread_bytes=sum(sizes)), 0, []
    while page := sizes[done : done + pace.count]:
        pages.append(sum(page))
        done += len(page)
        pace.received(len(page), bytes(sum(page)))
    assert max(pages) <= 2 * MIB and len(pages) < 400


def test_a_keys_size_is_checked_before_the_key_is_read():
    def plan(kind, replies):
        return plans(ScriptedRedis(replies=replies), {b"k": kind}, ReplyLimits(MIB, 4 * MIB))[b"k"]

    assert plan(b"hash", {b"MEMORY": MIB // 2, b"HLEN": 400}).pace.count >= 400
    assert plan(b"hash", {b"MEMORY": 100 * MIB, b"HLEN": 400}).pace.count == 1
    assert plan(b"hash", {b"MEMORY": Exception("unknown command"), b"HLEN": 400}).pace.count == 1
    assert plan(b"list", {b"MEMORY": 10 * MIB, b"LLEN": 2}).refusal
    assert plan(b"string", {b"STRLEN": 5 * MIB}).refusal
