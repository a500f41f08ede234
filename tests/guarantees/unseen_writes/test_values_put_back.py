"""A value that a client reads and puts back keeps its TTL and its type, and replaces nothing that it has not seen."""

from typing import Any

import pytest

from tests.support.clusters.redis_cluster import RedisCluster, drop, on_numbered_key, tagged_cluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import code_or_value, each_bucket_kind
from tests.support.scenarios.importing import (
    copied_siblings,
    execute,
    export_bucket,
    import_cluster,
    load_export,
    write_siblings,
)

HASH_TYPE = "application/vnd.quorate.hash+json"
ALWAYS_WRITABLE = pytest.mark.parametrize("conflicts", ["siblings", "lww"])


class Keys:
    """Runs commands on the key `@`, which `next` replaces by an unused one."""

    def __init__(self, cluster: RedisCluster) -> None:
        self.cluster = cluster
        self.number = 0

    def next(self, lines: str = "PING") -> Any:
        self.number += 1
        return self.call(lines)

    def call(self, lines: str, node: int = 0) -> Any:
        return self.cluster.call(node or self.cluster.second, on_numbered_key(self.number, lines))

    def context(self) -> str:
        return self.call("KV.GET @")[0].decode()

    def call_with_empty_context(self, line: str) -> Any:
        """Run `line` with an empty argument in place of `%`."""
        words = on_numbered_key(self.number, line).split()
        return session_of(self.cluster, self.cluster.fallback).call(*["" if one == "%" else one for one in words])

    def ttl_minutes(self) -> int:
        """The TTL in whole minutes, -1 if there is none, and -2 if the key is absent."""
        seconds = self.call("TTL @")
        return round(seconds / 60) if seconds > 0 else seconds


def keys_in(*properties: str) -> Keys:
    return Keys(tagged_cluster(*properties))


@pytest.mark.every_case
@each_bucket_kind
def test_a_put_with_a_context_keeps_the_ttl_unless_it_names_one(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}", "ttl=6000")
    for before, between, options, minutes in [
        ("SET @ 1 EX 600", "PING", "", 10),
        ("SET @ 1 EX 600", "PING", "TTL 0", -1),
        ("SET @ 1 EX 600", "PING", "TTL 60", 1),
        ("SET @ 1; PERSIST @", "PING", "", -1),
        ("INCR @; EXPIRE @ 600", "PING", "", 10),
        ("HSET @ f 1; EXPIRE @ 600", "PING", "", 10),
        ("SET @ 1 EX 600; DEL @", "PING", "", 100),
        ("SET @ 1 PX 10; wait 50; PING", "PING", "", 100),
        ("SET @ 1", "EXPIRE @ 600", "", 10),
        ("SET @ 1 EX 600", "EXPIRE @ 1200", "", 20),
        ("SET @ 1 EX 600", "PERSIST @", "", -1),
    ]:
        keys.next(before)
        context = keys.context()
        keys.call(between)
        keys.call(f"KV.PUT @ 2 CTX {context} {options}", keys.cluster.fallback)
        assert keys.ttl_minutes() == minutes, (before, between, options)
        assert keys.call("GET @") == (b"1" if conflicts == "none" and between != "PING" else b"2")


@each_bucket_kind
def test_puts_in_a_chain_keep_the_exact_expiry_and_restart_only_the_ttl_of_the_bucket(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}", "ttl=100")
    for options, moves in (("TTL 50", False), ("", True)):
        context, expiry_ms = keys.next(f"KV.PUT @ a {options}"), keys.call("PEXPIRETIME @")
        for node in (keys.cluster.first, keys.cluster.second, keys.cluster.fallback):
            context = keys.call(f"wait 100; KV.PUT @ b CTX {context.decode()}", node)
        assert (keys.call("PEXPIRETIME @") > expiry_ms, keys.call("PEXPIRETIME @") >= expiry_ms) == (moves, True)


def test_a_merge_lives_as_long_as_the_last_sibling_that_it_has_read() -> None:
    keys = keys_in("conflicts=siblings")
    for ttls, minutes in [((600, 60), 10), ((60, 600), 10), ((0, 60), -1)]:
        context = keys.next("KV.PUT @ old").decode()
        for ttl in ttls:
            keys.call(f"KV.PUT @ v{ttl} CTX {context} TTL {ttl}")
        read = keys.context()
        keys.call(f"KV.PUT @ unread CTX {context} TTL 6000; KV.PUT @ merged CTX {read}")
        keys.call(f"KV.PUT @ later CTX {read}")  # No replica holds the siblings any more.
        now_ms = keys.call("KV.GET @")[1][0][2]
        found = {row[0]: round((row[3] - now_ms) / 60_000) if row[3] else -1 for row in keys.call("KV.GET @")[1]}
        assert found == {b"unread": 100, b"merged": minutes, b"later": minutes}


@each_bucket_kind
def test_a_value_that_expires_between_the_read_and_the_put_does_not_return(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    for before in ("SET @ 1 PX 300", "INCR @; PEXPIRE @ 300", "HSET @ f 1; PEXPIRE @ 300"):
        keys.next(before)
        keys.call(f"wait 400; KV.PUT @ 2 CTX {keys.context()}")
        assert keys.call("EXISTS @") == 0, before
        assert keys.call(f"KV.PUT @ 3 CTX {keys.context()}; TTL @") == -1, before


@ALWAYS_WRITABLE
def test_a_coordinator_that_has_never_held_the_value_keeps_its_ttl(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    cluster = keys.cluster
    cluster.part(cluster.first, cluster.fallback)
    contexts = [keys.next("KV.PUT @ a TTL 600").decode(), keys.next("SET @ a EX 600") and keys.context()]
    for keys.number, context in enumerate(contexts, 1):
        assert isinstance(keys.call(f"KV.PUT @ b CTX {context}", cluster.first), bytes)
    cluster.heal()
    cluster.world.run(5_000)
    for keys.number in (1, 2):
        assert (keys.call("GET @"), keys.ttl_minutes()) == (b"b", 10)


@ALWAYS_WRITABLE
def test_a_ttl_that_the_other_side_has_extended_applies_to_a_put_with_a_context(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    cluster = keys.cluster
    context = keys.next("KV.PUT @ a TTL 2").decode()
    cluster.part(cluster.first, cluster.fallback)
    keys.call("EXPIRE @ 600")
    keys.call(f"wait 2000; KV.PUT @ b CTX {context}", cluster.first)
    cluster.heal()
    cluster.world.run(5_000)
    assert (keys.call("GET @"), keys.ttl_minutes()) == (b"b", 10)


@ALWAYS_WRITABLE
def test_a_context_from_before_a_change_of_conflicts_keeps_the_ttl(conflicts: str) -> None:
    keys = keys_in("conflicts=none", "ttl=6000")
    cases = [("SET @ 1 EX 600", 10), ("SET @ 1; PERSIST @", -1), ("INCR @; EXPIRE @ 600", 10), ("SET @ 1", 100)]
    cases += [("HSET @ f 1; EXPIRE @ 600", 10)]
    contexts = [(keys.next(before) and keys.context(), minutes) for before, minutes in cases]
    contexts += [(keys.next("KV.PUT @ 1 TTL 600").decode(), 10)]
    assert contexts[-1][0] == keys.context()
    keys.call(f"KV.BUCKET b conflicts={conflicts}; wait 10000; PING")
    for keys.number, (context, minutes) in enumerate(contexts, 1):
        # The coordinator of the second put no longer holds the value that was read.
        keys.call(f"KV.PUT @ first CTX {context}; KV.PUT @ second CTX {context}")
        value, _, written_ms, expiry_ms = keys.call("KV.GET @")[1][-1]
        assert (value, round((expiry_ms - written_ms) / 60_000) if expiry_ms else -1) == (b"second", minutes)


def test_conditional_puts_and_transactions_keep_the_ttl_of_a_key_whose_context_they_have() -> None:
    keys = keys_in("conflicts=none")
    for write, minutes in [
        ("KV.PUT @ v IF {}", 10),
        ("KV.PUT @ v IF PRESENT", -1),
        ('KV.PUT @ {{"f":"2"}} CTX {} TYPE ' + HASH_TYPE, 10),
        ("KV.TRANSACT IF @ {} PUT @ v text/plain -1", 10),
        ('KV.TRANSACT IF @ {} PUT @ {{"f":"2"}} ' + HASH_TYPE + " -1", 10),
        ("KV.TRANSACT IF @ {} PUT @ {{}} " + HASH_TYPE + " -1", -2),
        ("KV.TRANSACT IF @ {} PUT @ v text/plain 0", -1),
        ("KV.TRANSACT IF @ {} DEL @ PUT @ v text/plain -1", -1),
        ("KV.TRANSACT PUT @ v text/plain -1", -1),
    ]:
        keys.next("HSET @ f 1; EXPIRE @ 600")
        assert isinstance(keys.call(write.format(keys.context())), bytes), write
        assert keys.ttl_minutes() == minutes, write


@pytest.mark.every_case
@each_bucket_kind
def test_json_replaces_a_collection_only_with_a_chosen_content_type(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    collections = ["HSET @ f 1", "SADD @ m", "ZADD @ 1 m", "PFADD @ m"]
    accidents = ["KV.PUT @ [1]", "KV.PUT @ {{}} CTX {}", "KV.PUT @ [1] TYPE application/json IMPLIED"]
    if conflicts == "none":
        collections += ["RPUSH @ m", "XADD @ 1-1 f v"]
        accidents += ["KV.TRANSACT PUT b:{{k}}other v text/plain -1 IMPLIED @ [1] application/json -1"]
    for create in collections:
        before = keys.next(f"{create}; KV.GET @")
        for accident in accidents:
            reply = keys.call(accident.format(keys.context()), keys.cluster.fallback)
            assert (code_or_value(reply), before[1][0][1].decode() in str(reply)) == ("WRONGTYPE", True), accident
        assert (keys.call("KV.GET @")[1], keys.call("EXISTS b:{k}other")) == (before[1], 0)
    for before, write in [
        ("HSET @ f 1", "KV.PUT @ [1] TYPE application/json"),
        ("HSET @ f 1", "SET @ [1]"),
        ("HSET @ f 1; DEL @", "KV.PUT @ [1]"),
        ("HSET @ f 1; PEXPIRE @ 10; wait 50; PING", "KV.PUT @ [1]"),
        ("INCR @", "KV.PUT @ [1]"),
    ]:
        assert keys.next(f"{before}; {write}; GET @") == b"[1]", (before, write)


@ALWAYS_WRITABLE
def test_a_replica_that_has_missed_a_collection_refuses_json_with_its_context(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    cluster = keys.cluster
    stop_dropping = drop(cluster, lambda _, target, message: target == cluster.second and hasattr(message, "key"))
    keys.number = 1
    context = keys.call("HSET @ f 1; KV.GET @", cluster.first)[0].decode()
    stop_dropping()
    assert code_or_value(keys.call(f"KV.PUT @ [1] CTX {context}", cluster.second)) == "WRONGTYPE"
    assert keys.call("HGET @ f") == b"1"


@each_bucket_kind
def test_a_large_collection_is_not_replaced_by_accident(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    keys.next("SADD @ " + " ".join(map(str, range(1_000))))
    assert (code_or_value(keys.call("KV.PUT @ [1]")), keys.call("SCARD @")) == ("WRONGTYPE", 1_000)


@each_bucket_kind
def test_a_retry_of_a_put_that_was_done_is_not_refused_for_a_later_collection(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    keys.next("KV.PUT @ [1] OP first; DEL @; SADD @ m")
    reply = keys.call("KV.PUT @ [1] OP first TIMEOUT 1000@1:1002")
    assert (code_or_value(reply) != "WRONGTYPE", keys.call("SCARD @")) == (True, 1)


@each_bucket_kind
def test_a_counter_that_was_put_back_still_counts(conflicts: str) -> None:
    keys = keys_in(f"conflicts={conflicts}")
    context, [(value, content_type, *_)] = keys.next("INCRBY @ 5; KV.GET @")
    keys.call(f"KV.PUT @ {value.decode()} CTX {context.decode()} TYPE {content_type.decode()} IMPLIED")
    assert keys.call("INCR @") == 6


def test_an_empty_context_means_if_absent_in_a_conflicts_none_bucket() -> None:
    keys = keys_in("conflicts=none")
    puts = ("KV.PUT @ new CTX %", "KV.PUT @ new IF %", "KV.TRANSACT IF @ % PUT @ new text/plain -1")
    deletes = ("KV.DEL @ CTX %", "KV.DEL @ IF %", "KV.TRANSACT IF @ % DEL @")
    for write in (*puts, *deletes):
        keys.next("SET @ old")
        assert (type(keys.call_with_empty_context(write)), keys.call("GET @")) == (list, b"old"), write
        for absent in ("PING", "SET @ old; DEL @", "SET @ old PX 10; wait 50; PING"):
            keys.next(absent)
            expected = (bytes, b"new" if write in puts else None)
            assert (type(keys.call_with_empty_context(write)), keys.call("GET @")) == expected, (write, absent)


def test_the_context_of_an_absent_key_replaces_no_later_value_in_a_conflicts_none_bucket() -> None:
    keys = keys_in("conflicts=none")
    for absent in ("PING", "SET @ old; DEL @", "SET @ old PX 10; wait 50; PING"):
        for read in (keys.context, lambda: keys.call("KV.DEL @").decode() or "%"):
            keys.next(absent)
            context = read()
            assert type(keys.call_with_empty_context(f"KV.PUT @ first CTX {context}")) is bytes
            for write in ("KV.PUT @ second CTX {}", "KV.DEL @ CTX {}"):
                assert type(keys.call_with_empty_context(write.format(context))) is list
            assert keys.call("GET @") == b"first"


def test_the_latest_imported_sibling_replaces_the_value_in_a_conflicts_none_bucket(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    execute(cluster, "KV.BUCKET c conflicts=none; wait 10000; SET c:k old NX")
    write_siblings(cluster, "first", "second")
    load_export(cluster, tmp_path, export_bucket(cluster))
    assert copied_siblings(cluster) == [b"second"]


def test_an_import_replaces_a_collection_with_json_that_has_no_content_type(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "lww")
    execute(cluster, "SET b:k [1]; SADD c:k m")
    load_export(cluster, tmp_path, export_bucket(cluster))
    assert copied_siblings(cluster) == [b"[1]"]
