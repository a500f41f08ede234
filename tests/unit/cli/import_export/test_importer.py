"""An import that is interrupted anywhere, and run again, has stored every row, and reported each rejected one once."""

import asyncio
import io
import json
import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError, Forbidden, OutcomeUnknown, Unavailable
from quorate.cli.common import retry
from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export import importer
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.importer import Importer, operation_id
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import Rejected, open_rows
from tests.support.project.sampling import examples


class Killed(Exception):
    """The importer's process is killed here."""


class FakeSink:
    """Records all puts. The n-th put raises `faults[n]`, if there is one."""

    def __init__(self, faults: dict[int, Exception] | None = None) -> None:
        self.rows: dict[bytes, dict[int, Value]] = {}
        """Maps each key to its values, by operation id."""
        self.operation_ids_by_row: dict[tuple[bytes, bytes], set[int]] = {}
        self.fault_by_put_number = faults or {}
        self.put_count = 0
        self.replaced = 0
        """Puts that replaced other values."""
        self.most_in_flight = 0
        self._puts_in_flight = 0

    def now_ms(self) -> float:
        return time.time() * 1000

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        self.put_count += 1
        fault = self.fault_by_put_number.get(self.put_count)
        self._puts_in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self._puts_in_flight)
        # Puts finish in a different order than they began.
        for _ in range(1 + sum(key) % 4):
            await asyncio.sleep(0)
        self._puts_in_flight -= 1
        self.operation_ids_by_row.setdefault((key, value.data), set()).add(operation)
        if isinstance(fault, CallerError):
            raise fault
        beside = context is not None
        self.replaced += not beside and bool(self.rows.get(key, {}).keys() - {operation})
        self.rows[key] = {**self.rows.get(key, {}), operation: value} if beside else {operation: value}
        if fault is not None:
            raise fault
        return ""


def open_journal(folder: Path, body: bytes, bucket: str = "b", key: str | None = "id", **options: Any) -> Journal:
    wanted = Progress(bucket, key, fingerprint(io.BytesIO(body)), 0, 0, options.pop("cluster", ""))
    return Journal.open(folder / "journal", folder / "rejects", wanted, **options)


def run_import(
    folder: Path, body: bytes, sink: FakeSink, patience_s: float = 60.0, concurrency: int = 4, key: str | None = "id"
) -> Journal:
    journal = open_journal(folder, body, key=key)
    rows = open_rows(Path("f.jsonl"), io.BytesIO(body), key)
    asyncio.run(Importer(rows, sink, journal, RetryWindow(patience_s), concurrency).run())
    return journal


def rejected_lines(folder: Path) -> list[int]:
    path = folder / "rejects"
    return [json.loads(line)["line"] for line in path.read_text().splitlines()] if path.exists() else []


def sample_file_body(count: int, bad: set[int]) -> bytes:
    return b"".join(b"oops\n" if n in bad else json.dumps({"id": f"k{n}"}).encode() + b"\n" for n in range(count))


@pytest.fixture(autouse=True)
def small_batches_without_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "DELAY_MIN_S", 0.0)
    monkeypatch.setattr(retry, "DELAY_MAX_S", 0.0)
    monkeypatch.setattr(importer, "BATCH_ROWS_PER_REQUEST", 2)


@pytest.mark.extended
@given(
    count=st.integers(0, 60),
    bad=st.sets(st.integers(0, 59), max_size=8),
    cuts=st.lists(st.tuples(st.integers(1, 40), st.booleans()), max_size=3),
)
@examples(10)
def test_an_import_can_be_interrupted_anywhere_and_resumed(
    tmp_path_factory: pytest.TempPathFactory, count: int, bad: set[int], cuts: list[tuple[int, bool]]
) -> None:
    folder = tmp_path_factory.mktemp("import")
    body = sample_file_body(count, bad)
    stored = FakeSink()
    for cut, saved in [*cuts, (0, True)]:
        before = (folder / "journal").read_bytes() if (folder / "journal").exists() else None
        sink = FakeSink({cut: Killed()} if cut else None)
        sink.rows, sink.operation_ids_by_row = stored.rows, stored.operation_ids_by_row
        try:
            journal = run_import(folder, body, sink)
            break
        except Killed:
            if not saved and before is not None:
                # Killed before the journal was written again, though rows were stored and reported since.
                (folder / "journal").write_bytes(before)
            done = {f"k{n}".encode() for n in range(open_journal(folder, body).progress.line) if n not in bad}
            assert done <= stored.rows.keys(), "the journal claims no row that is not stored"
    wanted = [n for n in range(count) if n not in bad]
    assert set(stored.rows) == {f"k{n}".encode() for n in wanted}
    assert rejected_lines(folder) == [n + 1 for n in range(count) if n in bad]
    assert (journal.progress.imported, journal.progress.rejected) == (len(wanted), count - len(wanted))
    assert all(len(found) == 1 for found in stored.operation_ids_by_row.values()), "a row sent again is the same write"


@pytest.mark.extended
@given(st.lists(st.tuples(st.sampled_from("abc"), st.booleans()), max_size=20), st.integers(1, 3))
@examples(25)
def test_the_last_valid_row_for_a_key_determines_its_imported_value(
    tmp_path_factory: pytest.TempPathFactory, rows: list[tuple[str, bool]], concurrency: int
) -> None:
    """The reference model imports one row after the other."""

    class Picky(FakeSink):
        async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
            if not json.loads(value.data)["good"]:
                raise CallerError("refused")
            return await super().put(key, value, operation, context, age_ms)

    body = b"".join(
        json.dumps({"id": key, "n": n, "good": good}).encode() + b"\n" for n, (key, good) in enumerate(rows)
    )
    sink = Picky()
    run_import(tmp_path_factory.mktemp("import"), body, sink, concurrency=concurrency)
    expected = {key.encode(): n for n, (key, good) in enumerate(rows) if good}
    assert {key: json.loads(value.data)["n"] for key, held in sink.rows.items() for value in held.values()} == expected


def test_an_interrupted_import_of_an_export_repeats_no_sibling(tmp_path: Path) -> None:
    now_ms = int(time.time() * 1000)
    siblings = [Value(b"one", "", 0), Value(b"one", "", 0), Value(b"two", "text/plain", now_ms + 60_000)]
    body = write_line(b"\xff", siblings) + write_line(b"k", [Value(b"v", "", 0)])
    sink = FakeSink({3: Killed()})
    with pytest.raises(Killed):
        run_import(tmp_path, body, sink, key=None, concurrency=1)
    assert len(sink.rows[b"\xff"]) == 3
    again = FakeSink()
    again.rows = sink.rows
    run_import(tmp_path, body, again, key=None, concurrency=1)
    assert (sink.replaced, again.replaced) == (0, 0), "a sibling never replaces another one, not even for a moment"
    assert [*sink.rows[b"\xff"].values()] == siblings
    assert [*sink.rows[b"k"].values()] == [Value(b"v", "", 0)]


def test_values_that_have_expired_since_the_export_are_not_stored(tmp_path: Path) -> None:
    body = write_line(b"gone", [Value(b"v", "", 1_000)]) + write_line(
        b"half", [Value(b"1", "", 1_000), Value(b"2", "", 0)]
    )
    sink = FakeSink()
    run_import(tmp_path, body, sink, key=None)
    assert {key: [*held.values()] for key, held in sink.rows.items()} == {b"half": [Value(b"2", "", 0)]}


def test_rows_that_the_cluster_refuses_are_reported_and_the_rest_is_imported(tmp_path: Path) -> None:
    sink = FakeSink({2: CallerError("a value has at most 5 bytes; this one has 6")})
    run_import(tmp_path, sample_file_body(5, set()), sink, concurrency=1)
    assert set(sink.rows) == {b"k0", b"k2", b"k3", b"k4"}
    (report,) = [json.loads(line) for line in (tmp_path / "rejects").read_text().splitlines()]
    assert (report["line"], report["reason"]) == (2, "a value has at most 5 bytes; this one has 6")


def test_an_import_waits_for_an_unreachable_cluster(tmp_path: Path) -> None:
    faults: dict[int, Exception] = {n: Unavailable("down") if n % 2 else OutcomeUnknown("lost") for n in range(3, 30)}
    sink = FakeSink(faults)
    journal = run_import(tmp_path, sample_file_body(20, set()), sink)
    assert len(sink.rows) == 20
    assert journal.progress.imported == 20
    assert all(len(found) == 1 for found in sink.operation_ids_by_row.values())


def test_an_import_gives_up_after_its_timeout_and_keeps_the_journal(tmp_path: Path) -> None:
    body = sample_file_body(20, {0})
    sink = FakeSink({n: Unavailable("no node answers") for n in range(6, 100_000)})
    with pytest.raises(Unavailable, match="nothing succeeded for 0 s; the last error: no node answers"):
        run_import(tmp_path, body, sink, patience_s=0.0, concurrency=1)
    assert open_journal(tmp_path, body).progress.line == 6, "three batches of two rows"
    run_import(tmp_path, body, FakeSink())
    assert rejected_lines(tmp_path) == [1]


def test_requests_in_flight_and_the_bytes_of_a_batch_are_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importer, "BATCH_ROWS_PER_REQUEST", 1_000)
    monkeypatch.setattr(importer, "BATCH_BYTES_MAX", 100)
    sink, seen = FakeSink(), []
    journal = open_journal(tmp_path, sample_file_body(200, set()))
    rows = open_rows(Path("f.jsonl"), io.BytesIO(sample_file_body(200, set())), "id")
    on_progress = lambda progress: seen.append(progress.offset)  # noqa: E731
    asyncio.run(Importer(rows, sink, journal, RetryWindow(), 3, on_progress).run())
    assert (len(sink.rows), sink.most_in_flight) == (200, 3)
    assert max(after - before for before, after in zip([0, *seen], seen, strict=False)) < 100 + len('{"id": "k100"}\n')


@pytest.mark.parametrize("kept", [0, 1, 2])
def test_a_resumed_import_reports_each_rejected_row_only_once(tmp_path: Path, kept: int) -> None:
    journal = open_journal(tmp_path, b"")
    journal.save()
    for line in (1, 2, 3):
        journal.reject([Rejected(line, "", "")])
        if line == kept:
            journal.save()
    again = open_journal(tmp_path, b"")
    again.reject([Rejected(line, "", "") for line in range(kept + 1, 5)])
    assert rejected_lines(tmp_path) == [1, 2, 3, 4]


def test_a_journal_is_valid_only_for_its_own_file_bucket_key_field_and_cluster(tmp_path: Path) -> None:
    body = sample_file_body(3, set())
    open_journal(tmp_path, body, cluster="one").save()
    assert open_journal(tmp_path, body, cluster="one").progress.run
    for changed, message in (
        ({"body": b"other"}, "of another file"),
        ({"bucket": "c"}, "into another bucket"),
        ({"key": "name"}, "with another --key"),
        ({"cluster": "two"}, "into another cluster"),
    ):
        wanted: dict[str, Any] = {"body": body, "cluster": "one", **changed}
        with pytest.raises(
            CallerError, match=f"interrupted import {message}. Finish that import, or start over with --res"
        ):
            open_journal(tmp_path, **wanted)
        open_journal(tmp_path, restart=True, **wanted)


def test_a_damaged_journal_is_refused(tmp_path: Path) -> None:
    open_journal(tmp_path, b"").save()
    path = tmp_path / "journal"
    path.write_bytes(path.read_bytes().replace(b'"offset": 0', b'"offset": 9'))
    with pytest.raises(CallerError, match=r"is damaged .* start over with --restart"):
        open_journal(tmp_path, b"")


def test_a_journal_that_cannot_be_written_stops_the_import(tmp_path: Path) -> None:
    with pytest.raises(CallerError, match=r"cannot write the import journal .* Choose another file with --journal"):
        open_journal(tmp_path / "absent", b"").save()


def test_each_imported_value_gets_a_unique_operation_id_of_nineteen_digits() -> None:
    ids = [operation_id(run, line, index) for run in ("a", "b") for line in range(100) for index in range(3)]
    assert len(set(ids)) == 600
    assert all(len(str(each)) == 19 and each < 2**63 for each in ids)


def test_a_user_who_may_not_write_the_bucket_gets_one_error_instead_of_rejected_rows(tmp_path: Path) -> None:
    with pytest.raises(Forbidden, match="may not write"):
        run_import(
            tmp_path, sample_file_body(20, set()), FakeSink({1: Forbidden("user 'shop' may not write bucket 'b'")})
        )
    assert rejected_lines(tmp_path) == []


def test_an_import_that_is_refused_at_once_does_not_block_the_next(tmp_path: Path) -> None:
    body = sample_file_body(20, set())
    with pytest.raises(Forbidden):
        run_import(tmp_path, body, FakeSink({call: Forbidden("no") for call in range(1, 21)}))
    assert open_journal(tmp_path, body, bucket="other").progress.sent_line == 0


@pytest.mark.parametrize("earlier", [{}, {1: OutcomeUnknown("lost")}], ids=["stored", "unknown"])
def test_a_refused_import_keeps_its_journal_if_a_row_may_have_been_stored(
    tmp_path: Path, earlier: dict[int, Exception]
) -> None:
    body = sample_file_body(20, set())
    for faults in ({**earlier, 2: Forbidden("no")}, {1: Forbidden("no")}):
        with pytest.raises(Forbidden):
            run_import(tmp_path, body, FakeSink(faults), concurrency=1)
        assert open_journal(tmp_path, body).progress.sent_line == 2
