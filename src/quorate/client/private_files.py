"""Checks that a file with a secret is private."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from quorate.base.errors import CallerError
from quorate.base.plain_text import quote_shell_word


def is_readable_by_all(file: int | str | Path) -> bool:
    """True if every user may read the file, which is a path or an open descriptor. Its group does not count, because
    that is how a service gets a file of root. Pipes and Windows have no such modes. Raises `OSError`."""
    mode = os.stat(file).st_mode  # noqa: PTH116 - a `Path` takes no descriptor
    return os.name == "posix" and stat.S_ISREG(mode) and bool(mode & stat.S_IROTH)


def refuse_public_secret(path: str | Path, secret: str) -> None:
    """Raise `CallerError` if all users can read the `secret` in `path`. Raises `OSError`."""
    if is_readable_by_all(path):
        raise CallerError(
            f"all users of this machine can read the {secret} in {path}. Run `chmod o-r {quote_shell_word(path)}`"
        )
