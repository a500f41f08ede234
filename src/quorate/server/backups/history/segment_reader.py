"""Downloads and decrypts a node's segments ahead of their use."""

from collections import deque
from collections.abc import Generator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from quorate.adapters.storage.history.replay import SegmentOpener
from quorate.base.errors import CallerError, DamagedRecord
from quorate.interface.backups.history import Segment
from quorate.replica.history.net_changes import Step
from quorate.server.backups.encryption import BackupKey, NotAuthentic, require_library
from quorate.server.backups.history.archive import HistoryFiles, encryption_context
from quorate.server.directory.json_files import raise_os_errors_as

SEGMENTS_IN_FLIGHT: Final = 8
_decode_step: Final = msgspec.msgpack.Decoder(Step).decode


def key_for(segment: Segment, keys: Sequence[BackupKey]) -> BackupKey | None:
    """Return the key that decrypts `segment`, or None if it is not encrypted. Raises `CallerError`."""
    wanted = segment.description.key_id
    if not wanted:
        return None
    require_library()
    key = next((one for one in keys if one.id == wanted), None)
    if key is None:
        raise CallerError(f"the history is encrypted with key {wanted}. Name a file that has this key with --key-file")
    return key.for_history()


class SegmentReader:
    """Reads `segments` of `folder` in their order, through files in `scratch`. Close it after use."""

    def __init__(
        self, files: HistoryFiles, folder: str, keys: Sequence[BackupKey], scratch: Path, segments: Sequence[Segment]
    ) -> None:
        self._files = files
        self._folder = folder
        self._keys = keys
        self._scratch = scratch
        self._waiting = iter(segments)
        self._downloads: deque[tuple[Segment, Future[None]]] = deque()
        self._pool = ThreadPoolExecutor(SEGMENTS_IN_FLIGHT)
        self._opener = SegmentOpener(scratch)

    def steps(self, segment: Segment) -> Generator[Step]:
        """Skip to `segment`, and yield its steps. Raises `DamagedRecord` if it is missing or damaged."""
        failure = f"cannot copy the segment {self._folder}/{segment.name} to {self._scratch.parent}"
        with raise_os_errors_as(CallerError, failure):
            try:
                self._await_download(segment)
                yield from map(_decode_step, self._opener.read(self._scratch / segment.name))
            except FileNotFoundError:
                raise DamagedRecord(f"the segment {segment.name} is missing") from None
            except NotAuthentic, DamagedRecord, msgspec.DecodeError:
                raise DamagedRecord(f"the segment {segment.name} is damaged") from None

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)
        self._opener.close()
        for segment, _ in self._downloads:
            (self._scratch / segment.name).unlink(missing_ok=True)

    def _await_download(self, segment: Segment) -> None:
        while True:
            for one in islice(self._waiting, SEGMENTS_IN_FLIGHT - len(self._downloads)):
                self._downloads.append((one, self._pool.submit(self._download, one)))
            first, download = self._downloads[0]
            if first.name == segment.name:
                download.result()
                return
            download.exception()  # Only wait: this segment has been read, or is skipped.
            (self._scratch / first.name).unlink(missing_ok=True)
            self._downloads.popleft()

    def _download(self, segment: Segment) -> None:
        pieces = self._files.pieces(self._folder, segment.name)
        if (key := key_for(segment, self._keys)) is not None:
            pieces = key.decrypt(pieces, encryption_context(self._folder, segment.name))
        with (self._scratch / segment.name).open("wb") as out:
            out.writelines(pieces)
