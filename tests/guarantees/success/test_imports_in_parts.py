"""A part of an imported collection continues only that collection, or the import reports it."""

from itertools import product
from typing import Any

import pytest

from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR
from quorate.values.elements.changes import NOT_CONTINUED_ERROR
from tests.support.clusters.redis_cluster import RedisCluster, race, tagged_cluster
from tests.support.scenarios.commands import EVERY_TYPE, collection_json, each_always_writable_kind, each_bucket_kind
from tests.support.scenarios.importing import (
    Calls,
    execute,
    import_cluster,
    in_parts,
    interrupt_import,
    load_export,
    run_import,
)

pytestmark = pytest.mark.cheap_cases

SET = "application/vnd.quorate.set+json"
RECREATIONS = ["DEL @; SADD @ new", "PEXPIRE @ 5; wait 10; SADD @ new", f'KV.PUT @ ["new"] TYPE {SET}']


def put_first_part(
    cluster: RedisCluster, key: str, members: int = 200, options: str = "", kind: str = "set"
) -> tuple[str, str]:
    """Put the first part of a collection. Returns the KV.PUTPART command for the second part, without and with CTX."""
    media_type = SET.replace("set", kind)
    context = cluster.call(
        cluster.first, f"KV.PUT {key} {collection_json(kind, 0, members)} TYPE {media_type} {options}"
    )
    part = f"KV.PUTPART {key} {members} {media_type} {collection_json(kind, members, 2 * members)}"
    return part, f"{part} CTX {context.decode()}"


@pytest.mark.slow
@each_bucket_kind
@pytest.mark.parametrize("ending", ["DEL @", "PEXPIRE @ 1"])
def test_an_import_part_that_races_with_the_removal_of_its_key_does_not_recreate_it(
    conflicts: str, ending: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for delay_ms in range(12):
        key = f"b:{{k}}{delay_ms}"
        part = put_first_part(cluster, key, (20, 300)[delay_ms % 2])[0]
        race(cluster, (4, cluster.fallback, part), (delay_ms, cluster.first, ending.replace("@", key)))
        assert cluster.call(cluster.second, f"SCARD {key}") == 0, delay_ms


@pytest.mark.slow
@each_bucket_kind
def test_a_delete_at_another_coordinator_removes_all_acknowledged_import_parts(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for delay_ms, members in product(range(14), (20, 300)):
        key = f"b:{{k}}{delay_ms}-{members}"
        part = put_first_part(cluster, key, members)[1]
        reply, _ = race(cluster, (2, cluster.first, part), (delay_ms, cluster.second, f"KV.DEL {key}"))
        assert cluster.call(cluster.second, f"SCARD {key}") == 0 or NOT_CONTINUED_ERROR in str(reply), key


@pytest.mark.extended
@each_always_writable_kind
def test_a_concurrent_delete_can_give_kv_putpart_an_unknown_outcome(conflicts: str) -> None:
    cluster, left = tagged_cluster(f"conflicts={conflicts}"), set[int]()
    for delay_ms in range(14):
        key = f"b:{{k}}{delay_ms}"
        part = put_first_part(cluster, key, 20)[1]
        # The delete keeps members that it has not seen.
        delete = f"KV.DEL {key} CTX {cluster.call(1, f'KV.GET {key}')[0].decode()}"
        reply = str(race(cluster, (2, cluster.first, part), (delay_ms, cluster.second, delete))[0])
        if reply.startswith("UNKNOWN") and NOT_CONTINUED_ERROR in reply:
            left.add(cluster.call(1, f"SCARD {key}"))
    assert left == {20}


@each_always_writable_kind
@pytest.mark.parametrize("other_side", ["DEL b:k", *RECREATIONS[::2]])
def test_no_part_is_imported_after_a_delete_on_the_other_side_of_a_partition(conflicts: str, other_side: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    part = put_first_part(cluster, "b:k")[1]
    cluster.on_both_sides(other_side.replace("@", "b:k"), "SADD b:k concurrent")
    for retry in ("", " RETRY"):
        assert isinstance(cluster.call(cluster.first, part + retry), Exception)
    assert cluster.call(cluster.first, "SCARD b:k") <= 2


@pytest.mark.extended
@each_bucket_kind
def test_importing_a_part_of_a_collection_does_not_undo_a_concurrent_expire(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for delay_ms in range(8):
        key = f"b:{{k}}{delay_ms}"
        part = put_first_part(cluster, key, options="TTL 5")[0]
        assert race(cluster, (2, cluster.fallback, part), (delay_ms, cluster.first, f"EXPIRE {key} 100")) == [b"OK", 1]
        assert cluster.call(cluster.second, f"TTL {key}") > 90, delay_ms


@each_bucket_kind
@pytest.mark.parametrize("members", [1, 300])
def test_an_imported_part_is_not_added_to_a_recreated_collection(conflicts: str, members: int) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for recreation in RECREATIONS:
        part = put_first_part(cluster, "b:k", members)[1]
        assert str(cluster.call(cluster.second, f"{recreation.replace('@', 'b:k')}; {part}")).endswith(
            "; code=collection-replaced"
        )
        assert str(cluster.call(cluster.second, f"{part} RETRY")).startswith("UNKNOWN")
        assert cluster.call(cluster.second, "SMEMBERS b:k") == [b"new"]


def test_an_import_part_is_refused_if_its_key_was_just_recreated() -> None:
    cluster = tagged_cluster()
    lines = ["SADD b:k busy", f'KV.PUT b:k ["a"] TYPE {SET}', "DEL b:k", "SADD b:k new"]
    context = race(cluster, *[(at / 10, cluster.first, line) for at, line in enumerate(lines)])[1].decode()
    assert NOT_CONTINUED_ERROR in str(cluster.call(cluster.first, f'KV.PUTPART b:k 1 {SET} ["b"] CTX {context}'))


@pytest.mark.extended
@pytest.mark.parametrize(("conflicts", "kind"), EVERY_TYPE)
@pytest.mark.parametrize("retry", ["", "RETRY"])
def test_an_imported_part_extends_its_collection_whatever_the_key_held_before(
    conflicts: str, kind: str, retry: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}", "ttl=100")
    for before in ("PING", "DEL b:k", "SET b:k text", "PEXPIRE b:k 5; wait 10; PING"):
        cluster.call(cluster.second, before)
        part = put_first_part(cluster, "b:k", 300, kind=kind)[1]
        assert cluster.call(cluster.fallback, f"EXPIRE b:k 50; {part} {retry}") == b"OK", before
        assert cluster.call(cluster.second, f"{part} RETRY") == b"OK" and cluster.call(1, "TTL b:k") == 50


@each_bucket_kind
def test_clients_may_remove_members_of_a_collection_that_is_still_being_imported(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    part = put_first_part(cluster, "b:k")[1]
    assert cluster.call(cluster.second, f"SPOP b:k 199; {part}") == b"OK" and cluster.call(1, "SCARD b:k") == 201


def test_kv_putpart_accepts_only_the_context_of_the_first_part() -> None:
    cluster = tagged_cluster()
    absent = cluster.context()
    part, other = put_first_part(cluster, "b:k")[0], put_first_part(cluster, "b:other")[1].split()[-1]
    for context, error in ((other, FOREIGN_CONTEXT_ERROR), (absent, "first part"), ("x", "malformed")):
        assert error in str(cluster.call(1, f"{part} CTX {context}"))


@pytest.mark.parametrize(("conflicts", "kind"), [one for one in EVERY_TYPE if one[0] == "none"])
@pytest.mark.parametrize("members", [20, 300])
def test_kv_putpart_in_multi_replies_ok_only_if_it_checks_the_context(conflicts: str, kind: str, members: int) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    part = put_first_part(cluster, "b:k", members, kind=kind)[1]
    is_small_enough_for_the_leader = members == 20
    reply = b"OK" if is_small_enough_for_the_leader else b"UNCHECKED"
    assert cluster.call(1, f"MULTI; EXISTS b:k; {part}; EXEC") == [1, reply]
    assert f'"{2 * members}-0"'.encode() in cluster.call(1, "KV.GET b:k")[1][0][0]
    if is_small_enough_for_the_leader:
        cluster.call(1, "DEL b:k")
        put_first_part(cluster, "b:k", members, kind=kind)
        assert NOT_CONTINUED_ERROR in str(cluster.call(1, f"MULTI; EXISTS b:k; {part}; EXEC")[1])


@each_bucket_kind
@pytest.mark.parametrize(("then", "rejected"), [("PING", 0), ("DEL c:k; SADD c:k new", 2)])
def test_an_import_rejects_the_remaining_parts_of_a_key_recreated_meanwhile(
    tmp_path, monkeypatch, conflicts, then, rejected
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)

    class Interfering(Calls):
        async def execute(self, asked: Any, *arguments: Any) -> Any:
            if b"[200," in asked.head:
                execute(cluster, then)
            return await super().execute(asked, *arguments)

    load_export(cluster, tmp_path, in_parts(0, 4), Interfering, rejected=rejected)
    assert execute(cluster, "SCARD c:k") == (1 if rejected else 400)


@pytest.mark.slow
@each_bucket_kind
def test_a_resumed_import_does_not_extend_a_collection_that_a_client_has_recreated(
    tmp_path, monkeypatch, conflicts: str
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = in_parts(0, 34)
    interrupt_import(cluster, tmp_path, body, 32, 0)
    execute(cluster, f"KV.PUT c:k {collection_json('set', 0, 4_000)} TYPE {SET}")
    assert (run_import(cluster, tmp_path, body), execute(cluster, "SCARD c:k")) == (2, 4_000)
