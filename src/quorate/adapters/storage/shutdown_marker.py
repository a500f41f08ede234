"""The marker: a small file that tells a start whether the last incarnation of the store ended properly.

It is written at opening ("open") and at closing ("closed", with the log's last sequence number), and names the
incarnation. With what the machine's memory says of that incarnation (`high_water_mark`), a later start concludes:
- closed: nothing is missing, if the store still reaches the recorded sequence number;
- open, and the memory agrees: the process died, the machine did not; what was written is there;
- open, and the memory is silent: the machine went down, or this is a copy: writes may be missing;
- the memory disagrees: the store was set back to an earlier state;
- failed: the disk refused a write or a sync; a refused sync may have dropped earlier writes as well;
- no marker, or a damaged one: nothing is known, so the worst is assumed.

Invariants:
- the file on the disk is always one complete marker, the old or the new (`atomic_files`);
- a damaged file is never believed: the first line is the marker, the second its checksum;
- what a start finds is carried from incarnation to incarnation until it was acted upon, so that a node that dies
  between learning it and acting on it is told again.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import xxhash

from quorate.adapters.storage.atomic_files import replace_file
from quorate.base.errors import NewerFormat
from quorate.base.ports import Witness

DATA_FORMAT: Final = 2
MARKER_NAME: Final = "engine.state"
MARKER_BYTES_MAX: Final = 4096


class Marker(msgspec.Struct, frozen=True):
    """One state of the store. JSON on the disk, so that people can read it."""

    state: Literal["open", "closed", "failed"]
    incarnation: int
    """A random number for the time from one opening to the next; 0: unknown."""
    before: int
    """The incarnation before this one: a process that dies while it opens the store leaves the memory of that."""
    sequence: int
    """RocksDB's sequence number when the marker was written; a store that ends below it has lost writes."""
    suspect: bool
    """Writes may be missing, and nobody has acted on that yet."""
    witness: Witness = Witness.AGREES
    """What the machine's memory said, and nobody has acted on yet."""
    format: int = DATA_FORMAT


def read_marker(directory: Path) -> Marker | None:
    """The marker in `directory`; None if it is missing, damaged, or of another format. Raises `OSError`."""
    try:
        marker = msgspec.convert(read_marker_fields(directory), Marker)
    except msgspec.ValidationError:
        return None
    return marker if marker.format == DATA_FORMAT else None


def read_marker_fields(directory: Path) -> dict[str, Any] | None:
    """The fields of a marker of any format; None if it is missing or damaged. Raises `OSError`."""
    try:
        with (directory / MARKER_NAME).open("rb") as file:
            content = file.read(MARKER_BYTES_MAX + 1)
    except FileNotFoundError:
        return None
    body, separator, checksum = content.partition(b"\n")
    if not separator or checksum != _checksum_line(body):
        return None
    try:
        return msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        return None


def refuse_newer_marker(directory: Path) -> None:
    """Raise `NewerFormat` if the store in `directory` has a later data format. Raises `OSError`."""
    found = (read_marker_fields(directory) or {}).get("format")
    if isinstance(found, int) and found > DATA_FORMAT:
        raise NewerFormat(directory, f"it has data format {found}, and this version reads formats up to {DATA_FORMAT}")


def write_marker(directory: Path, marker: Marker) -> None:
    """Replace the marker durably. Raises `OSError`; then a complete marker stands, as a rule the old one."""
    body = msgspec.json.encode(marker)
    replace_file(directory / MARKER_NAME, body + b"\n" + _checksum_line(body))


def _checksum_line(body: bytes) -> bytes:
    return xxhash.xxh3_64_hexdigest(body).encode() + b"\n"
