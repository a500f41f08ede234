"""Small JSON files that are written atomically, such as a node's identity, a cluster file or a journal.

After a crash, a reader finds the complete old document or the complete new one. Each document has a checksum, which
detects damage and accidental edits.
"""

import errno
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
from xxhash import xxh3_64_hexdigest

from quorate.adapters.storage.atomic_files import replace_file
from quorate.base.errors import NewerFormat, QuorateError, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FIRST_LEVEL

DOCUMENT_BYTES_MAX = 16 * 1024 * 1024
_CHECKSUM_FIELD = "checksum"


def write_document(path: Path, document: Any, level: int = FIRST_LEVEL) -> None:
    """Replace the file at `path` by `document`, atomically and durably; raises `OSError` and leaves the old one.

    Only its owner can read it. Programs that do not support the feature level `level` refuse it."""
    replace_file(path, encode_document(document, level))


def encode_document(document: Any, level: int) -> bytes:
    content = {"format": level, **msgspec.to_builtins(document)}
    return json.dumps({**content, _CHECKSUM_FIELD: _compute_checksum(content)}, indent=1).encode() + b"\n"


def read_as[Kind](path: Path, kind: type[Kind], what: str, remedy: str) -> Kind | None:
    """The document at `path`, or None if there is none. Raises `StartupError` if it is damaged or unreadable.

    For the message, `what` names the document ("the node's identity"), and `remedy` is the next step.
    """
    try:
        with path.open("rb") as file:
            body = file.read(DOCUMENT_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise StartupError(f"cannot read {what} in {path}: {reason(error)}; {remedy}") from None
    return decode_as(body, path, kind, what, remedy)


def decode_as[Kind](body: bytes, path: Path | str, kind: type[Kind], what: str, remedy: str) -> Kind:
    try:
        document = json.loads(body)
        if not isinstance(document, dict):
            raise ValueError("not an object")
        if document.get(_CHECKSUM_FIELD) != _compute_checksum(document):
            raise ValueError("its checksum does not match its content")
    # This also catches UnicodeDecodeError and JSONDecodeError, which are ValueErrors.
    except (ValueError, RecursionError) as error:
        raise StartupError(f"{what} in {path} is damaged ({error}); {remedy}") from None
    del document[_CHECKSUM_FIELD]
    found = document.pop("format", None)
    if found not in range(FIRST_LEVEL, FEATURE_LEVEL_MAX + 1):
        raise NewerFormat(path, f"it has format {found!r}, and this version reads formats up to {FEATURE_LEVEL_MAX}")
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        raise StartupError(f"{what} in {path} cannot be read ({error}); {remedy}") from None


def reason(error: OSError) -> str:
    """Describe `error` in words that a user can act on."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "the disk is full"
    if error.errno in (errno.EACCES, errno.EPERM):
        return "permission denied"
    if error.errno == errno.EROFS:
        return "the file system is read-only"
    return (error.strerror or str(error)).lower()


@contextmanager
def raise_os_errors_as(kind: type[QuorateError], what: str, advice: str = "") -> Iterator[None]:
    """Turn an `OSError` in the block into the exception `kind`, with a message of `what`, the reason and `advice`."""
    try:
        yield
    except OSError as error:
        raise kind(f"{what}: {reason(error)}" + (f". {advice}" if advice else "")) from None


def _compute_checksum(document: Mapping[str, Any]) -> str:
    rest = {name: value for name, value in document.items() if name != _CHECKSUM_FIELD}
    return xxh3_64_hexdigest(json.dumps(rest, sort_keys=True, separators=(",", ":")).encode())
