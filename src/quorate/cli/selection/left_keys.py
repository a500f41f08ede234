"""Lists the selected keys that a command has left unchanged, in a file that --keys-from can read."""

import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.cli.output.json_values import json_line, key_fields
from quorate.server.directory.json_files import raise_os_errors_as

WRITTEN_SINCE: Final = "written while the command ran"
_NUMBERED_FILES_MAX: Final = 100


class LeftKeys(NamedTuple):
    file: str | None
    counts_by_reason: Counter[str]

    @property
    def total(self) -> int:
        return self.counts_by_reason.total()

    def lines(self) -> list[str]:
        return [f"left {count:,}, {reason}: see {self.file}" for reason, count in self.counts_by_reason.items()]


def write_left_keys(command: str, keys: Iterable[tuple[bytes, bytes, str]]) -> LeftKeys:
    """Write each (bucket, key, reason) to a new file, if there are any. Raises `CallerError`."""
    remaining, counts = iter(keys), Counter[str]()
    if (entry := next(remaining, None)) is None:
        return LeftKeys(None, counts)
    with raise_os_errors_as(CallerError, "some keys were left, and cannot be listed"), _create_file(command) as file:
        while entry is not None:
            bucket, key, reason = entry
            file.write(json_line({"bucket": bucket.decode(), **key_fields(key), "reason": reason}))
            counts[reason] += 1
            entry = next(remaining, None)
    return LeftKeys(file.name, counts)


def _create_file(command: str) -> IO[bytes]:
    """Keep the lists of earlier runs. In a container, the working folder may be read-only."""
    for number in range(1, _NUMBERED_FILES_MAX):
        with suppress(OSError):
            return Path(f"{command}.left.jsonl" if number == 1 else f"{command}.left.{number}.jsonl").open("xb")
    return tempfile.NamedTemporaryFile(prefix=f"{command}.left.", suffix=".jsonl", delete=False)
