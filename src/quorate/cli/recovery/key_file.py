"""The file with the keys of encrypted backups: the option --key-file, and `backup new-key`.

Each line is a key of 64 hexadecimal digits. The last key encrypts, and all of them decrypt. So a change of key only
appends a line, and cannot lose an earlier key.
"""

import os
import re
import secrets
import time
from pathlib import Path
from typing import Final

import click

from quorate._platform import sync_file
from quorate.base.errors import CallerError
from quorate.base.limits import MIB
from quorate.base.plain_text import quote_shell_word
from quorate.base.saved_text import decode_saved_text
from quorate.cli.common.options import LocalPath, json_option
from quorate.cli.output.tables import show_document, show_message
from quorate.client.private_files import is_readable_by_all
from quorate.server.backups.encryption import KEY_BYTES, BackupKey
from quorate.server.directory.json_files import raise_os_errors_as

_FILE_BYTES_MAX: Final = MIB
_KEY_PATTERN: Final = re.compile(r"[0-9a-fA-F]{64}")
_ADVICE: Final = "`quorate backup new-key FILE` creates a key file"


def read_keys(path: Path | None) -> list[BackupKey]:
    """Return the keys in a file, the oldest first. Raises `CallerError`, which never quotes a key."""
    if path is None:
        return []
    name = _KEY_PATTERN.sub("…", str(path))  # The key itself may have been given in place of its file.
    with raise_os_errors_as(CallerError, f"cannot read the key file {name}"), path.open("rb") as file:
        keys = _parse_keys(file.read(_FILE_BYTES_MAX + 1), name)
        if keys:
            _refuse_if_public(file.fileno(), name)
    if not keys:
        raise CallerError(f"{name} has no key. {_ADVICE}")
    return keys


def _refuse_if_public(descriptor: int, name: str) -> None:
    if is_readable_by_all(descriptor):
        raise CallerError(f"all users of this machine can read the key file. Run `chmod o-r {quote_shell_word(name)}`")


def _parse_keys(content: bytes, name: str) -> list[BackupKey]:
    if len(content) > _FILE_BYTES_MAX:
        raise CallerError(f"{name} is too large for a key file. {_ADVICE}")
    try:
        lines = decode_saved_text(content).splitlines()
    except CallerError as error:
        raise CallerError(f"cannot read the key file {name}: {error}. {_ADVICE}") from None
    keys = []
    for number, line in enumerate(lines, 1):
        digits = line.partition("#")[0].strip()
        if _KEY_PATTERN.fullmatch(digits):
            keys.append(BackupKey(bytes.fromhex(digits)))
        elif digits:
            raise CallerError(f"line {number} of {name} is not a key of 64 hexadecimal digits. {_ADVICE}")
    return keys


def refuse_key_in(folder: Path, key_file: Path) -> None:
    if Path(os.path.realpath(key_file)).is_relative_to(os.path.realpath(folder)):
        raise CallerError(f"the key file is in {folder}, so a copy of that folder would reveal all data. Move the file")


key_file_option = click.option(
    "--key-file",
    envvar="QUORATE_BACKUP_KEY_FILE",
    type=LocalPath(readable=False),
    metavar="FILE",
    help="Encryption keys, from `quorate backup new-key`.  [env: QUORATE_BACKUP_KEY_FILE]",
)


@click.command(
    "new-key",
    short_help="Create or change the key for encrypted backups.",
    epilog="\b\nExample:\n  quorate backup new-key backup.key",
)
@click.argument("path", metavar="FILE", type=LocalPath(dir_okay=False))
@json_option
def new_key_command(path: Path, as_json: bool) -> None:
    """Add a random key to FILE, for --key-file. Only its owner can read a new FILE.

    New backups use the last key in FILE. The earlier keys stay there, and open the earlier backups.
    """
    key = BackupKey(secrets.token_bytes(KEY_BYTES))
    line = f"{key.secret.hex()}  # key {key.id}, created {time.strftime('%Y-%m-%d', time.gmtime())}\n"
    with (
        raise_os_errors_as(CallerError, f"cannot write the key file {path}"),
        os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600), "r+b") as file,
    ):
        content = file.read(_FILE_BYTES_MAX + 1)
        _parse_keys(content, str(path))  # Append to no other kind of file.
        _refuse_if_public(file.fileno(), str(path))
        if content and not content.endswith(b"\n"):
            line = "\n" + line
        file.write(line.encode())
        file.flush()
        sync_file(file.fileno())
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            sync_file(folder)
        finally:
            os.close(folder)
    message = f"Added key {key.id} to {path}. Keep a copy elsewhere: without it, you cannot restore its backups."
    show_document({"key_id": key.id, "file": str(path)}, as_json, lambda _: show_message(message))
