"""The shutdown marker: a small file that shows at startup whether the store was closed properly.

The engine writes it when it opens and closes the store. An *incarnation* is the time from one opening to the next. From
the marker and the high-water mark, the next start concludes:

- Closed: nothing is missing, if the store still reaches the recorded sequence number.
- Open, and the high-water mark agrees: only the process died, and nothing is missing.
- Open, without a high-water mark: the machine went down or the store was copied, so writes may be missing.
- The high-water mark disagrees: the store was rolled back.
- Failed, missing or damaged: writes may be missing.

The file is replaced atomically, and has a checksum. A suspected loss or rollback is copied into each new marker until
the node has handled it, so another crash cannot hide it.
"""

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
    state: Literal["open", "closed", "failed"]
    incarnation: int
    """A random number that identifies one opening of the store, or 0 if it is unknown."""
    before: int
    """The previous incarnation. The high-water mark still names it if the process died while opening the store."""
    sequence: int
    """RocksDB's sequence number when the marker was written; a store that ends below it has lost writes."""
    suspect: bool
    """True if writes may be missing, and the node has not yet acted on that."""
    witness: Witness = Witness.AGREES
    """The result of the comparison with the high-water mark, kept until the node has acted on it."""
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


def mark_restored(directory: Path) -> None:
    """Mark the closed store in `directory`, if there is one, as rolled back to an older copy. Raises `OSError`."""
    if directory.is_dir():
        marker = read_marker(directory) or Marker("open", 0, 0, 0, True)
        write_marker(directory, msgspec.structs.replace(marker, witness=Witness.DISAGREES))


def refuse_newer_marker(directory: Path) -> None:
    """Raise `NewerFormat` if the store in `directory` has a later data format. Raises `OSError`."""
    found = (read_marker_fields(directory) or {}).get("format")
    if isinstance(found, int) and found > DATA_FORMAT:
        raise NewerFormat(directory, f"it has data format {found}, and this version reads formats up to {DATA_FORMAT}")


def write_marker(directory: Path, marker: Marker) -> None:
    """Replace the marker durably. Raises `OSError`, after which the file is still a complete old or new marker."""
    body = msgspec.json.encode(marker)
    replace_file(directory / MARKER_NAME, body + b"\n" + _checksum_line(body))


def _checksum_line(body: bytes) -> bytes:
    return xxhash.xxh3_64_hexdigest(body).encode() + b"\n"
