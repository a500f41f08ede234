"""A node's output never blocks it, and each line is written whole or not at all."""

import fcntl
import json
import logging
import os
import socket
import termios
import threading
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue

import pytest

from quorate.server.runtime import output
from quorate.server.runtime.output import LineWriter, LogHandler

F_SETPIPE_SZ = 1031


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """(reading end, writing end) of a pipe of 4 KiB."""
    reading, writing = os.pipe()
    fcntl.fcntl(writing, F_SETPIPE_SZ, 4096)
    yield reading, writing
    for descriptor in (reading, writing):
        try:
            os.close(descriptor)
        except OSError:
            continue


def test_log_lines_are_dropped_instead_of_blocking_the_node_if_their_reader_stalls(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the writer blocked, this test would hang, because the pipe is never read."""
    monkeypatch.setattr(output, "BACKLOG_BYTES_MAX", 4_000)
    reading, writing = pipe
    writer, text = LineWriter(writing, "{} dropped".format), b""
    for number in range(200):
        writer.write(b"%04d " % number + b"x" * 94)
    assert 100 < writer.dropped <= 120
    while writer.has_backlog:
        text += os.read(reading, 65536)
        writer.flush()
    lines = (text + os.read(reading, 65536)).splitlines()
    lines.remove(b"%d dropped" % writer.dropped)
    assert [int(line[:4]) for line in lines] == list(range(200 - writer.dropped)), "the rest are whole and in order"


def test_a_burst_of_lines_reaches_a_slow_reader_whole(pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = pipe
    monkeypatch.setattr(output, "STDERR", writing)
    handler = LogHandler("n1")
    for number in range(1_000):
        handler.handle(logging.makeLogRecord({"msg": f"line {number}", "levelname": "INFO"}))
    with open(reading, "rb", closefd=False) as lines:
        assert [int(next(lines).split()[-1]) for _ in range(1_000)] == list(range(1_000))


def test_a_file_that_hangs_delays_no_frequent_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    may_write, written = threading.Event(), SimpleQueue[bytes]()

    def write(_: int, data: bytes) -> int:
        assert may_write.wait(10)
        written.put(data)
        return len(data)

    with (tmp_path / "log").open("wb") as file, monkeypatch.context() as patch:
        patch.setattr(output, "STDERR", file.fileno())
        patch.setattr(os, "write", write)
        handler = LogHandler("n1")
    for is_frequent in (True, False):
        handler.handle(logging.makeLogRecord({"msg": "a line", "levelname": "INFO", output.IS_FREQUENT: is_frequent}))
    may_write.set()
    assert b"a line" in written.get(timeout=10)


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_lines_that_a_full_disk_refuses_are_counted() -> None:
    with Path("/dev/full").open("wb") as full:
        writer, before = LineWriter(full.fileno()), LineWriter.dropped_in_process
        for _ in range(3):
            writer.write(b"lost")
    assert writer.dropped == 3 == LineWriter.dropped_in_process - before and not writer.has_backlog


@pytest.mark.parametrize("kind", ["socket", "terminal"])
def test_logging_to_an_unread_socket_or_a_paused_terminal_does_not_block(kind: str) -> None:
    reading, writing = os.openpty() if kind == "terminal" else [end.detach() for end in socket.socketpair()]
    writer = LineWriter(writing)
    writer.write(b"first")
    assert os.read(reading, 5) == b"first"
    if kind == "terminal":
        termios.tcflow(writing, termios.TCOOFF)
    for _ in range(8_000):
        writer.write(b"x" * 1_000)
    assert writer.dropped and os.get_blocking(writing), "other programs share the descriptor's mode"
    os.close(reading)
    os.close(writing)


def test_a_closed_log_reader_is_not_an_error(pipe: tuple[int, int]) -> None:
    reading, writing = pipe
    os.close(reading)
    writer = LineWriter(writing)
    writer.write(b"nobody hears this")
    writer.write(b"nor this")
    assert writer.dropped == 0


def test_a_log_line_has_time_level_and_node(pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = pipe
    monkeypatch.setattr("quorate.server.runtime.output.STDERR", writing)
    handler = LogHandler("n1")
    record = logging.LogRecord("quorate", logging.WARNING, "", 0, "two\nlines of %s", ("text",), None)
    record.created, record.msecs = 1_500_000_000.25, 250.0
    handler.emit(record)
    assert os.read(reading, 4096) == b"02:40:00.250Z warning n1  two lines of text\n"


def test_a_json_log_line_has_the_id_of_its_request(pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = pipe
    monkeypatch.setattr("quorate.server.runtime.output.STDERR", writing)
    record = logging.LogRecord("quorate.http", logging.WARNING, "", 0, "two\nlines of %s", ("text",), None)
    record.created, record.msecs = 1_500_000_000.25, 250.0
    record.request_id = "r-7"
    LogHandler("n1", as_json=True).emit(record)
    assert json.loads(os.read(reading, 4096)) == {
        "time": "2017-07-14T02:40:00.250Z",
        "level": "warning",
        "node": "n1",
        "logger": "quorate.http",
        "message": "two\nlines of text",
        "request_id": "r-7",
    }
    LogHandler("n1").emit(record)
    assert os.read(reading, 4096).endswith(b"two lines of text (request r-7)\n")
