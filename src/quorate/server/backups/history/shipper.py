"""The *shipper*: a process beside each node, which archives the node's changes. `shipping` starts it.

One thread cuts the store's logs into segments (`spool`), and another uploads them. The node only writes its marks, and
never waits for either. So a slow or absent destination delays no write.

The first line of stdin is an `Order`, and each further line a command. Each line of stdout is a `Report`. The process
ends with its stdin.

Rejected: copying each batch in the commit queue. That is on the request path, and disagrees with the store after a
crash. Change feeds have neither the other replicas' hints nor transactions.
"""

import contextlib
import fcntl
import os
import re
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from quorate._platform import die_with_parent
from quorate.base.errors import QuorateError
from quorate.interface.backups.history import SEGMENT_S, Base, Description, NodeHistory, Segment, Span
from quorate.metadata.history import HistorySetting
from quorate.server.backups.history.archive import (
    bases_of,
    decode_description,
    open_history,
    parse_segment_name,
    read_segments,
)
from quorate.server.backups.history.spool import Spool, spooled_segments
from quorate.server.backups.parts import folder_of
from quorate.server.directory.json_files import reason

SHIP: Final = b"ship\n"
"""The command to archive all changes up to the latest mark now."""
REREAD: Final = b"reread\n"
"""The command to list the destination again, after a backup was added or removed."""
NICENESS: Final = 5
"""On a busy core, this leaves the shipper a quarter of the time, which is more than it needs to keep up."""
_RETRY_S: Final = 5.0
_LISTING_INTERVAL_S_MIN: Final = 20.0
_LISTED_SEGMENTS_PER_S: Final = 50
"""The destination is listed regularly, because others may remove its files. A longer history is listed less often."""
_MARK_DELAY_S: Final = 0.2
"""The time after a full second by which the node has written its mark."""
_FILE_PATTERN: Final = re.compile(r"/history/[^/\s]+/[0-9a-f-]+\.(segment|description)")
_GAP_PROBLEM: Final = "its changes have a gap, or no backup to start from. Run `quorate backup` with this destination"


class Order(msgspec.Struct, frozen=True):
    setting: HistorySetting
    cluster_id: str
    node: str
    database: str
    spool: str


class Report(msgspec.Struct, frozen=True):
    spans: bytes
    """The list of `Span` that this node can restore, as msgpack. Empty until the destination has been read."""
    archived_s: int
    """The latest mark that has been uploaded."""
    problem: str


class Shipper:
    def __init__(self, order: Order) -> None:
        self._order = order
        self._folder = folder_of(order.node)
        self._spool = Spool(Path(order.spool), Path(order.database), self._folder, order.setting)
        self._files = open_history(order.setting.destination)
        self.cut_is_due = threading.Event()
        self.upload_is_due = threading.Event()
        self.listing_is_due = threading.Event()
        self.listing_is_due.set()
        self._next_listing_s = 0.0
        self._segments: list[Segment] = []
        self._descriptions: dict[str, Description | None] = {}
        self._bases: list[Base] = []
        self._spans: list[Span] | None = None
        self._archived_s = 0
        self._problems: dict[str, str] = {}
        self._started_s = time.monotonic()
        self._reporting = threading.Lock()

    def keep_cutting(self) -> None:
        while True:
            self.cut_is_due.clear()
            self._attempt(self._cut, "cannot read the store's log, or write to the spool")
            self.cut_is_due.wait(SEGMENT_S - (time.time() - _MARK_DELAY_S) % SEGMENT_S)

    def keep_uploading(self) -> None:
        while True:
            self.upload_is_due.clear()
            has_worked = self._attempt(self._upload, f"cannot write to {self._order.setting.destination}")
            self.upload_is_due.wait(max(0.0, self._next_listing_s - time.monotonic()) if has_worked else _RETRY_S)

    def _attempt(self, work: Callable[[], None], failure: str) -> bool:
        before = self._problems.get(failure)
        try:
            work()
            self._problems[failure] = ""
        except OSError as error:
            self._problems[failure] = f"{failure}: {reason(error)}"
        except QuorateError as error:
            # Leave out the file's name, so that `status` shows one line for all nodes.
            self._problems[failure] = _FILE_PATTERN.sub("", str(error))
        if work == self._upload or self._problems[failure] != before:
            self._report()
        return not self._problems[failure]

    def _cut(self) -> None:
        for _ in self._spool.cut():
            self.upload_is_due.set()

    def _upload(self) -> None:
        try:
            for file in spooled_segments(Path(self._order.spool)):
                try:
                    self._upload_segment(file)
                except FileNotFoundError:
                    if file.exists():  # Otherwise the node has removed it, because the spool was full.
                        raise
            if self.listing_is_due.is_set() or time.monotonic() >= self._next_listing_s:
                self.listing_is_due.clear()
                self._list_destination()
        except BaseException:
            self.listing_is_due.set()  # The destination may come back with other contents.
            raise
        history = self._order.setting.id
        own = [one for one in self._segments if one.description.standing.history == history]
        self._spans = NodeHistory(own, self._bases).spans()
        self._archived_s = max((one.last_s for one in own if not one.is_opening), default=0)

    def _upload_segment(self, file: Path) -> None:
        parsed = parse_segment_name(file.name)
        if parsed is None:
            return
        after_s, last_s, described_in = parsed
        if not file.with_name(described_in).exists():  # The spool is damaged. Leave a gap, and upload what follows.
            file.unlink()
            return
        if described_in not in self._descriptions:
            body = file.with_name(described_in).read_bytes()
            self._descriptions[described_in] = decode_description(described_in, body)
        if (description := self._descriptions[described_in]) is not None:
            # Always offer the description, because --keep may have removed it with the segments before this one.
            for one in (file.with_name(described_in), file):
                self._files.put(self._folder, one, self._order.cluster_id)
            self._segments.append(Segment(after_s, last_s, description, file.name))
        file.unlink()

    def _list_destination(self) -> None:
        self._bases = list(bases_of(self._files.parts(self._order.node)))
        self._segments = read_segments(self._files, self._folder, self._descriptions)
        used = {id(one.description) for one in self._segments}
        self._descriptions = {name: one for name, one in self._descriptions.items() if id(one) in used}
        interval_s = max(_LISTING_INTERVAL_S_MIN, len(self._segments) / _LISTED_SEGMENTS_PER_S)
        self._next_listing_s = time.monotonic() + interval_s

    def _report(self) -> None:
        with self._reporting:
            spans = self._spans
            is_behind = spans is not None and max((one.last_s for one in spans), default=0) < self._archived_s
            # A history is turned on just before its first backup.
            awaits_base = not spans and time.monotonic() - self._started_s < SEGMENT_S
            gap = _GAP_PROBLEM if (is_behind or self._spool.is_broken) and not awaits_base else ""
            problem = next(filter(None, list(self._problems.values())), gap)
            report = Report(b"" if spans is None else msgspec.msgpack.encode(spans), self._archived_s, problem)
            sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
            sys.stdout.buffer.flush()


def _run_or_exit(work: Callable[[], None]) -> None:
    """End the process if a thread meets a bug, so that the node restarts it."""
    try:
        work()
    except BrokenPipeError:
        pass  # The node has ended.
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # The node still needs its last changes archived.
        signal.signal(number, signal.SIG_IGN)
    die_with_parent()
    with contextlib.suppress(OSError):
        os.nice(NICENESS)
    line = sys.stdin.buffer.readline()
    if not line:
        return
    order = msgspec.json.decode(line, type=Order)
    Path(order.spool).mkdir(exist_ok=True)
    # The shipper of a killed node may still be running.
    fcntl.flock(os.open(order.spool, os.O_RDONLY), fcntl.LOCK_EX)
    shipper = Shipper(order)
    for work in (shipper.keep_cutting, shipper.keep_uploading):
        threading.Thread(target=_run_or_exit, args=(work,), daemon=True).start()
    for command in sys.stdin.buffer:
        if command == REREAD:
            shipper.listing_is_due.set()
        shipper.cut_is_due.set()
    os._exit(0)  # Do not wait for an upload. The next shipper repeats it.


if __name__ == "__main__":
    main()
