"""The fallbacks in `quorate._platform` that tests of a running node do not exercise."""

import errno
import fcntl
import os
import select
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, cast

import pytest

from quorate._platform import half_open_sources, keep_alive, pass_as_files, peer_closed, sync_file, use_huge_pages


def sync_with_failing_flush(code: int, folder: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    calls = []

    def flush(_descriptor: int, _command: int) -> None:
        calls.append("flush")
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", lambda _descriptor: calls.append("fsync"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", flush)
    with (folder / "file").open("wb") as file:
        sync_file(file.fileno())
    return calls


def test_a_failed_drive_cache_flush_fails_the_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync_with_failing_flush(errno.EIO, tmp_path, monkeypatch)


def test_a_file_system_without_full_sync_support_falls_back_to_fsync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert sync_with_failing_flush(errno.ENOTSUP, tmp_path, monkeypatch) == ["fsync", "flush"]


def test_only_repeatedly_answered_attempts_on_the_port_count_as_half_open(tmp_path: Path) -> None:
    def row(source: str, port: int = 7601, state: int = 3, retransmissions: int = 1) -> str:
        packed = socket.inet_pton(socket.AF_INET6 if ":" in source else socket.AF_INET, source)
        words = "".join(f"{word:08X}" for word in memoryview(packed).cast("I"))
        return f"0: 00000000:{port:04X} {words}:C000 {state:02X} 0:0 01:0 {retransmissions:08X} 0 0\n"

    assert half_open_sources(7601, tmp_path) == set()
    ignored = row("192.0.2.2", port=7401) + row("192.0.2.3", state=1) + row("192.0.2.4", retransmissions=0)
    (tmp_path / "tcp").write_text(row("192.0.2.1") + ignored)
    (tmp_path / "tcp6").write_text(row("2001:db8::1") + row("::ffff:192.0.2.5"))
    assert half_open_sources(7601, tmp_path) == {"192.0.2.1", "192.0.2.5", "2001:db8::1"}


def test_in_memory_file_contents_can_be_passed_through_pipes() -> None:
    seen: list[tuple[bool, bytes]] = []
    pass_as_files([b"a", b"b"], lambda *paths: seen.extend((Path(p).is_fifo(), Path(p).read_bytes()) for p in paths))
    assert seen == [(True, b"a"), (True, b"b")]


def test_temporary_files_are_private_and_removed() -> None:
    folders = []

    def read(path: str) -> None:
        if Path(path).is_fifo():
            raise FileNotFoundError(path)
        assert Path(path).read_bytes() == b"key"
        folders.append(Path(path).parent)
        assert folders[0].stat().st_mode & 0o077 == 0

    pass_as_files([b"key"], read)
    assert [folder.exists() for folder in folders] == [False]


@pytest.mark.parametrize("removed", ["POLLRDHUP", "nothing"])
def test_a_closed_connection_is_distinguished_from_an_open_one(removed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(select, removed, raising=False)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        with client, listener.accept()[0] as served:
            assert not peer_closed(served.fileno())
            client.sendall(b"x")
            select.select([served], [], [], 10)
            assert not peer_closed(served.fileno())
            assert served.recv(1) == b"x"
            client.close()
            select.select([served], [], [], 10)
            assert peer_closed(served.fileno())


def test_tcp_keep_alive_on_macos_tolerates_a_reset_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {}

    class Reset:
        def setsockopt(self, level: int, option: int, value: int) -> None:
            options[level, option] = value
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.delattr(socket, "TCP_KEEPIDLE", raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 16, raising=False)
    keep_alive(cast(Any, Reset()), 30, 3)
    assert options[socket.SOL_SOCKET, socket.SO_KEEPALIVE] == 1
    assert (options[socket.IPPROTO_TCP, 16], options[socket.IPPROTO_TCP, socket.TCP_KEEPCNT]) == (30, 3)


def test_huge_pages_are_not_used_if_they_are_turned_off_or_unknown(tmp_path: Path) -> None:
    assert use_huge_pages(tmp_path) == 0
    (tmp_path / "enabled").write_text("always madvise [never]\n")
    (tmp_path / "hpage_pmd_size").write_text("2097152\n")
    assert use_huge_pages(tmp_path) == 0


@pytest.mark.extended
def test_enabling_huge_pages_keeps_the_data_and_does_not_allocate_unused_memory() -> None:
    program = """
import mmap
from quorate._platform import resident_bytes, use_huge_pages
used, sparse = b"x" * (8 << 20), mmap.mmap(-1, 128 << 20, mmap.MAP_PRIVATE)
sparse[:: 1 << 20] = b"y" * 128
before = resident_bytes()
use_huge_pages()
assert used.count(b"x") == 8 << 20
assert resident_bytes() - before < 32 << 20
"""
    subprocess.run([sys.executable, "-c", program], check=True)
