"""The marker of unclean stops is either complete or ignored, whatever happens to its file."""

import errno
import os
from pathlib import Path

import pytest

from quorate.adapters.storage.shutdown_marker import MARKER_NAME, Marker, read_marker, write_marker
from quorate.base.ports import Witness

OPEN_MARKER = Marker("open", incarnation=2, before=1, sequence=7, suspect=False)
CLOSED_MARKER = Marker("closed", incarnation=3, before=2, sequence=12, suspect=True, witness=Witness.SILENT)


def test_a_shutdown_marker_is_read_back_as_it_was_written(tmp_path: Path) -> None:
    assert read_marker(tmp_path) is None
    for marker in (OPEN_MARKER, CLOSED_MARKER):
        write_marker(tmp_path, marker)
        assert read_marker(tmp_path) == marker
    assert [file.name for file in tmp_path.iterdir()] == [MARKER_NAME]


@pytest.mark.extended
def test_a_marker_with_a_flipped_byte_or_truncation_is_ignored(tmp_path: Path) -> None:
    write_marker(tmp_path, CLOSED_MARKER)
    file = tmp_path / MARKER_NAME
    pristine = file.read_bytes()
    for position in range(len(pristine)):
        for mask in (0x01, 0x80):
            content = bytearray(pristine)
            content[position] ^= mask
            file.write_bytes(content)
            assert read_marker(tmp_path) is None, f"byte {position} flipped by {mask:#x}"
        file.write_bytes(pristine[:position])
        assert read_marker(tmp_path) is None, f"cut at {position}"
    file.write_bytes(pristine + b"more")
    assert read_marker(tmp_path) is None
    file.write_bytes(bytes(10_000_000))
    assert read_marker(tmp_path) is None


@pytest.mark.parametrize("call", ["write", "fsync"])
def test_a_marker_write_that_fails_on_a_full_disk_leaves_the_old_marker_intact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """Each step before the rename fails with ENOSPC in turn."""
    write_marker(tmp_path, OPEN_MARKER)

    def full(*_arguments: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, call, full)
    with pytest.raises(OSError, match="No space left"):
        write_marker(tmp_path, CLOSED_MARKER)
    monkeypatch.undo()
    assert read_marker(tmp_path) == OPEN_MARKER
    assert [file.name for file in tmp_path.iterdir()] == [MARKER_NAME]


def test_the_marker_file_is_synced_before_it_is_renamed_into_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[str] = []
    real_sync, real_replace = os.fsync, Path.replace

    def fsync(descriptor: int) -> None:
        (synced,) = [one for one in (tmp_path, *tmp_path.iterdir()) if one.stat().st_ino == os.fstat(descriptor).st_ino]
        events.append(f"sync {synced.name}")
        real_sync(descriptor)

    def replace(path: Path, target: Path) -> Path:
        events.append("rename")
        return real_replace(path, target)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(Path, "replace", replace)
    write_marker(tmp_path, OPEN_MARKER)
    assert events == [f"sync .{MARKER_NAME}.{os.getpid()}.new", "rename", f"sync {tmp_path.name}"]


def test_the_marker_file_is_written_completely_despite_partial_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, content: real_write(descriptor, content[:5]))
    write_marker(tmp_path, CLOSED_MARKER)
    assert read_marker(tmp_path) == CLOSED_MARKER
