"""A whole export of DynamoDB is read from its folder or manifest, and only if it is complete."""

import gzip
import hashlib
import json
from base64 import b64encode
from datetime import datetime
from itertools import pairwise

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.dynamodb_export import period_of
from quorate.cli.import_export.export_periods import Position, check_continuity
from quorate.cli.import_export.saved_files import open_import_file

ITEM_LINES = [b'{"Item":{"id":{"N":"%d"}}}' % number for number in range(3)]
EXPORT_FOLDER = "prefix/AWSDynamoDB/0169-03"


def write_export(folder, **summary):
    (folder / "data").mkdir(parents=True)
    lines = []
    for name, body, count in (
        ("a", b"%b\n%b" % (ITEM_LINES[0], ITEM_LINES[1]), 2),
        ("empty", b"", 0),
        ("b", ITEM_LINES[2] + b"\n", 1),
    ):
        packed = gzip.compress(body)
        (folder / "data" / f"{name}.json.gz").write_bytes(packed)
        checksum = b64encode(hashlib.md5(packed).digest()).decode()
        lines.append(
            {"itemCount": count, "md5Checksum": checksum, "dataFileS3Key": f"{EXPORT_FOLDER}/data/{name}.json.gz"}
        )
    (folder / "manifest-files.json").write_text("".join(json.dumps(line) + "\n" for line in lines))
    (folder / "manifest-summary.json").write_text(
        json.dumps({"itemCount": 3, "outputFormat": "DYNAMODB_JSON", **summary})
    )


def read_export_lines(path, allow_lost_rows=False):
    with open_import_file(path, Layout(), allow_lost_rows=allow_lost_rows) as file:
        return file.read().splitlines()


@pytest.mark.parametrize("name", [".", "..", "../../..", "data", "manifest-summary.json", "manifest-files.json"])
def test_a_dynamodb_export_can_be_named_by_any_of_its_paths(tmp_path, name):
    write_export(tmp_path / EXPORT_FOLDER)
    assert read_export_lines(tmp_path / EXPORT_FOLDER / name) == ITEM_LINES


@pytest.mark.parametrize(
    ("name", "body", "cause"),
    [
        ("data/b.json.gz", None, "missing"),
        ("data/b.json.gz", gzip.compress(ITEM_LINES[0], mtime=0), "checksum"),
        ("manifest-files.json", b"", "0 items"),
        ("manifest-files.json", b'{"itemCount"', "damaged"),
        ("manifest-files.json", None, "missing"),
        ("manifest-summary.json", None, "unfinished"),
        ("manifest-summary.json", b'{"outputFormat": "ION"}', "ION"),
        ("manifest-summary.json", b'{"exportType": "OTHER_EXPORT"}', "unknown type"),
    ],
)
def test_an_export_that_lacks_items_is_refused(tmp_path, name, body, cause):
    write_export(tmp_path)
    (tmp_path / name).unlink()
    if body is not None:
        (tmp_path / name).write_bytes(body)
    with pytest.raises(CallerError) as refused:
        read_export_lines(tmp_path)
    assert cause in str(refused.value).replace(str(tmp_path), "")


def test_a_folder_with_several_exports_is_refused(tmp_path):
    write_export(tmp_path / "monday")
    write_export(tmp_path / "tuesday")
    with pytest.raises(CallerError, match="2 DynamoDB exports"):
        read_export_lines(tmp_path)


def write_changes(folder, first_hour, last_hour, **summary):
    """Write an incremental export whose only line is its folder's name."""
    folder.mkdir()
    (folder.parent / "data").mkdir(exist_ok=True)
    (folder.parent / "data" / f"{folder.name}.json.gz").write_bytes(gzip.compress(folder.name.encode()))
    (folder / "manifest-files.json").write_text(json.dumps({"dataFileS3Key": f"p/data/{folder.name}.json.gz"}))
    period = {"exportFromTime": time_of(first_hour), "exportToTime": time_of(last_hour)}
    (folder / "manifest-summary.json").write_text(json.dumps({"exportType": "INCREMENTAL_EXPORT", **period, **summary}))


def time_of(hour):
    return f"2026-01-01T{hour:02}:00:00.000Z"


def test_incremental_exports_follow_the_full_export_in_order_and_without_a_gap(tmp_path, capsys):
    write_export(tmp_path / "full", exportTime=time_of(1))
    write_changes(tmp_path / "a", 2, 4)
    assert read_export_lines(tmp_path / "a") == [b"a"]
    assert "must begin at 2026-01-01T04" in capsys.readouterr().err
    with pytest.raises(CallerError, match=r"lack the changes from \S+T01\S+ to \S+T02"):
        read_export_lines(tmp_path)
    write_changes(tmp_path / "b", 1, 3)
    with pytest.raises(CallerError, match="--allow-lost-rows"):
        read_export_lines(tmp_path)
    assert read_export_lines(tmp_path, True) == [*ITEM_LINES, b"b", b"a"]
    assert capsys.readouterr().err.count("overlaps") == 1
    write_changes(tmp_path / "c", 4, 5, tableId="another")
    with pytest.raises(CallerError, match="4 DynamoDB exports"):
        read_export_lines(tmp_path)


@pytest.mark.parametrize(
    ("hours", "problem"),
    [
        ((4, 5), None),
        ((3, 4), None),
        ((None, 4), None),
        ((None, 2, 4, 6), None),
        ((5, 6), "missing"),
        ((3, 5), "overlap"),
        ((2, 3), "undo"),
        ((None, 3), "undo"),
        ((None, 5), "lacks the deletes"),
        ((None, 3, 5), "lacks the deletes"),
    ],
    ids=str,
)
def test_exports_must_continue_or_repeat_the_last_imported_one(tmp_path, hours, problem):
    for first, last in pairwise(hours):
        if first is None:
            write_export(tmp_path / "full", exportTime=time_of(last))
        else:
            write_changes(tmp_path / str(last), first, last)
    period, end = period_of(tmp_path), datetime.fromisoformat(time_of(4))
    note = check_continuity(period, Position(None, end))
    assert problem in note.reason if problem else not note
    for unrelated in (None, Position("another table", end)):
        assert bool(check_continuity(period, unrelated)) == (hours[0] is not None)


def test_exports_are_found_at_any_depth_and_an_unfinished_one_is_refused(tmp_path):
    times = ["2027-01-01T00:00:00Z", "2027-01-02T00:00:00Z"]
    write_export(tmp_path / "AWSDynamoDB/01", exportTime=times[0])
    later = {"exportType": "INCREMENTAL_EXPORT", "exportFromTime": times[0], "exportToTime": times[1]}
    write_export(tmp_path / "a/b/c/d/e/f/AWSDynamoDB/02", **later)
    (tmp_path / "a/loop").symlink_to(tmp_path)
    assert read_export_lines(tmp_path) == 2 * ITEM_LINES
    (tmp_path / "running").mkdir()
    (tmp_path / "running/_started").touch()
    with pytest.raises(CallerError, match="running is unfinished"):
        read_export_lines(tmp_path)
