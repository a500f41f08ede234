"""An interrupted import stores each key whole or not at all, even if values expire before it is resumed."""

from pathlib import Path

import pytest

from quorate.cli.import_export import importer
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.journal import Journal
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.values.elements.elements import SET
from tests.support.scenarios.commands import each_always_writable_kind, each_single_value_kind
from tests.support.scenarios.importing import (
    Killed,
    copied_expiries,
    copied_siblings,
    execute,
    export_bucket,
    import_cluster,
    in_parts,
    interrupt_import,
    run_import,
    wall_ms,
    write_siblings,
)

MEMBERS = 6


@pytest.fixture(autouse=True)
def two_rows_in_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importer, "BATCH_ROWS_PER_REQUEST", 2)


def export_of_siblings(*lifetimes: tuple[int, bool]) -> bytes:
    return write_line(b"k", [Value(b"%d" % n, "", end, 0, by_bucket) for n, (end, by_bucket) in enumerate(lifetimes)])


def export_of_parts(first_ms: int, by_bucket: bool = True, later_ms: int | None = None) -> bytes:
    ends = [first_ms] + [first_ms if later_ms is None else later_ms] * (MEMBERS - 1)
    values = [Value(b'["%d"]' % n, MEDIA_TYPES[SET], end, n, by_bucket) for n, end in enumerate(ends)]
    return b"".join(write_line(b"k", [value]) for value in values)


@pytest.mark.sources
@pytest.mark.parametrize("puts", [0, 1, 2])
@pytest.mark.parametrize(("then", "newest"), [("PING", b"3"), ("INCR b:k", b"4")], ids=["strings", "counter"])
def test_an_interrupted_import_stores_all_siblings_even_if_some_expire_meanwhile(
    tmp_path, monkeypatch, puts, then, newest
) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    execute(cluster, "KV.BUCKET b ttl=3; wait 1000; PING")
    write_siblings(cluster, "1", "2", "3")
    # Siblings get a counter only in a partition, or did so in 0.16.
    monkeypatch.setattr("quorate.values.crdt.edit_buffer.must_be_merged", lambda siblings: False)
    execute(cluster, then)
    body = export_bucket(cluster)
    interrupt_import(cluster, tmp_path, body, puts, 4_000)
    assert not run_import(cluster, tmp_path, body)
    assert copied_siblings(cluster) == [b"1", b"2", newest]
    assert copied_expiries(cluster) == sorted(copied_expiries(cluster))
    assert execute(cluster, "wait 2000; INCR c:k; TTL c:k") == 300 and len(set(copied_expiries(cluster))) == 1


@pytest.mark.parametrize("puts", [0, 1, 2])
@pytest.mark.parametrize("left_ms", [1_000, 100_000, 0], ids=["expired", "alive", "--bucket-ttl"])
def test_a_resumed_import_skips_the_rest_of_an_expired_key(tmp_path, monkeypatch, puts, left_ms) -> None:
    cluster = import_cluster(monkeypatch, "siblings", target_ttl=2)
    body = export_of_siblings(*[(left_ms and wall_ms(cluster) + left_ms, True)] * 3)
    interrupt_import(cluster, tmp_path, body, puts, 3_000, bucket_ttl=not left_ms)
    assert not run_import(cluster, tmp_path, body, bucket_ttl=not left_ms)
    assert len(copied_siblings(cluster)) == (0 if puts or left_ms == 1_000 else 3)


@pytest.mark.extended
@pytest.mark.parametrize("puts", [1, 2])
def test_imported_siblings_keep_a_ttl_that_a_command_gave_to_all_of_them(tmp_path, monkeypatch, puts: int) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    write_siblings(cluster, "1", "2", "3")
    expiry_ms = execute(cluster, "EXPIRE b:k 50; PEXPIRETIME b:k")
    body = export_bucket(cluster)
    interrupt_import(cluster, tmp_path, body, puts, 1_000)
    assert not run_import(cluster, tmp_path, body)
    assert copied_expiries(cluster) == [expiry_ms] * 3


@pytest.mark.parametrize(
    ("older", "newer", "target_ttl"), [("", "TTL 150", 300), ("", "TTL 150", 20), ("TTL 50", "", 20), ("", "", 20)]
)
def test_the_expiry_of_an_imported_sibling_does_not_revive_an_older_one(
    tmp_path, monkeypatch, older: str, newer: str, target_ttl: int
) -> None:
    cluster = import_cluster(monkeypatch, "siblings", target_ttl)
    write_siblings(cluster, f"1 {older}", f"2 {newer}")
    assert not run_import(cluster, tmp_path, export_bucket(cluster))
    older_ms, newer_ms = copied_expiries(cluster)
    assert wall_ms(cluster) + 19_000 < older_ms <= min(newer_ms, wall_ms(cluster) + 1000 * target_ttl)


@pytest.mark.parametrize("target_ttl", [20, 300])
def test_siblings_that_shared_an_expiry_still_share_it_after_the_import(tmp_path, monkeypatch, target_ttl: int) -> None:
    cluster = import_cluster(monkeypatch, "siblings", target_ttl)
    expiry_ms = wall_ms(cluster) + 50_000
    assert not run_import(cluster, tmp_path, export_of_siblings((expiry_ms, True), (expiry_ms, False)))
    assert copied_expiries(cluster) == [expiry_ms] * 2


def test_a_resumed_import_with_a_larger_batch_stores_no_expired_rows(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    value = Value(b"v", "", wall_ms(cluster) + 1_000, 0, True)
    body = b"".join(write_line(key, [value]) for key in (b"a", b"b", b"k"))
    interrupt_import(cluster, tmp_path, body, 1, 2_000)
    assert not run_import(cluster, tmp_path, body, batch=4)
    assert execute(cluster, "EXISTS c:k") == 0


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("puts", range(4))
def test_an_imported_collection_replaces_the_whole_key_or_changes_nothing(
    tmp_path, monkeypatch, conflicts, puts
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    execute(cluster, "SADD c:k held")
    body = export_of_parts(wall_ms(cluster) + 1_000)
    interrupt_import(cluster, tmp_path, body, puts, 2_000)
    rejected = run_import(cluster, tmp_path, body)
    whole = [b"%d" % n for n in range(MEMBERS)]
    assert (execute(cluster, "SMEMBERS c:k"), rejected) in ((whole, 0), ([b"held"], MEMBERS))


def test_a_resumed_import_adds_no_part_of_an_expired_collection(tmp_path: Path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    execute(cluster, "SADD c:k held")
    body, save = export_of_parts(wall_ms(cluster) - 1), Journal.save

    def killed_after_a_batch(journal: Journal) -> None:
        save(journal)
        if journal.progress.line:
            raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(Journal, "save", killed_after_a_batch)
        interrupt_import(cluster, tmp_path, body, -1, 0)
    assert not run_import(cluster, tmp_path, body)
    assert execute(cluster, "SMEMBERS c:k") == [b"held"]


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("puts", [2, 3])
@pytest.mark.parametrize("ending", ["DEL c:k", "wait 3000; PING"])
@pytest.mark.parametrize(("then", "members"), [("PING", []), ("SADD c:k new", [b"new"])])
def test_later_import_parts_do_not_revive_a_deleted_collection(
    tmp_path, monkeypatch, conflicts, puts, ending, then, members
) -> None:
    cluster = import_cluster(monkeypatch, conflicts, target_ttl=2)
    interrupt_import(cluster, tmp_path, export_of_parts(0), puts, 0, bucket_ttl=True)
    execute(cluster, f"{ending}; {then}")
    assert run_import(cluster, tmp_path, export_of_parts(0), bucket_ttl=True) == MEMBERS - 2
    assert execute(cluster, "SMEMBERS c:k") == members


def test_an_import_rejects_all_remaining_parts_of_a_collection_once_one_part_is_rejected(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    body = export_of_parts(0).replace(b'[\\"3\\"]', b"{")
    interrupt_import(cluster, tmp_path, body, 2, 0)
    execute(cluster, "SADD c:k a b c d e f")
    assert run_import(cluster, tmp_path, body) == MEMBERS - 3
    assert execute(cluster, "SCARD c:k") == 9


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("change", ["EXPIRE c:k 5000", "PERSIST c:k"])
@pytest.mark.parametrize("pause_ms", [0, 4_000], ids=["alive", "past the exported expiry"])
@pytest.mark.parametrize(("puts", "batch"), [(3, 1), (3, 4)], ids=["later batch", "first batch"])
def test_a_resumed_import_keeps_a_ttl_that_a_client_has_changed(
    tmp_path, monkeypatch, conflicts, change, pause_ms, puts, batch
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = in_parts(wall_ms(cluster) + 3_000, MEMBERS).replace(b',"bucket_ttl":true', b"")
    interrupt_import(cluster, tmp_path, body, puts, 0, batch=batch)
    expiry_ms = execute(cluster, f"{change}; PEXPIRETIME c:k")
    cluster.world.run(pause_ms)
    assert not run_import(cluster, tmp_path, body, batch=batch)
    assert (execute(cluster, "SCARD c:k"), execute(cluster, "PEXPIRETIME c:k")) == (100 * MEMBERS, expiry_ms)


def test_an_import_resumed_with_a_smaller_batch_size_completes_its_collection(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    body = write_line(b"a", [Value(b"v", "", 0)]) + in_parts(0, MEMBERS)
    interrupt_import(cluster, tmp_path, body, 4, 0, batch=4)
    assert not run_import(cluster, tmp_path, body)
    assert execute(cluster, "SCARD c:k") == 100 * MEMBERS


@each_always_writable_kind
def test_a_resumed_import_rejects_the_row_of_an_incremented_key_and_continues(
    tmp_path, monkeypatch, conflicts: str
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = b"".join(write_line(key, [Value(b"5", "", 0)]) for key in (b"k", b"last"))
    interrupt_import(cluster, tmp_path, body, 1, 0)
    execute(cluster, "INCR c:k")
    assert run_import(cluster, tmp_path, body) == 1
    assert execute(cluster, "MGET c:k c:last") == [b"6", b"5"]


def test_a_collection_is_not_imported_at_all_if_its_first_part_is_rejected(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    assert run_import(cluster, tmp_path, export_of_parts(0).replace(b'[\\"0\\"]', b"{")) == MEMBERS
    assert execute(cluster, "EXISTS c:k") == 0


def test_a_rejected_collection_adds_no_parts_to_an_existing_key(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    earlier = write_line(b"k", [Value(b'["earlier"]', MEDIA_TYPES[SET], 0)])
    assert run_import(cluster, tmp_path, earlier + export_of_parts(0).replace(b'[\\"0\\"]', b"{")) == MEMBERS
    assert execute(cluster, "SMEMBERS c:k") == [b"earlier"]


def test_an_import_file_may_begin_in_the_middle_of_a_collection(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    execute(cluster, "SADD c:k 0")
    assert not run_import(cluster, tmp_path, export_of_parts(wall_ms(cluster) + 50_000).split(b"\n", 1)[1])
    assert execute(cluster, "SCARD c:k") == MEMBERS


@pytest.mark.parametrize(("first_ms", "later_ms", "members"), [(-1, 50_000, 0), (50_000, -1, MEMBERS)])
def test_parts_exported_by_an_earlier_release_get_the_ttl_of_the_first_part(
    tmp_path, monkeypatch, first_ms: int, later_ms: int, members: int
) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    assert not run_import(
        cluster, tmp_path, export_of_parts(wall_ms(cluster) + first_ms, False, wall_ms(cluster) + later_ms)
    )
    assert execute(cluster, "SCARD c:k") == members


@each_single_value_kind
def test_an_import_into_a_bucket_without_siblings_stores_the_newest_sibling(tmp_path, monkeypatch, conflicts) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = export_of_siblings(*[(wall_ms(cluster) + 1_000, True)] * 3)
    interrupt_import(cluster, tmp_path, body, 0, 2_000)
    assert not run_import(cluster, tmp_path, body)
    assert copied_siblings(cluster) == [b"2"]
