"""Checks paths that are given on the command line."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import click

_REMOTE = re.compile(r"[A-Za-z0-9][\w+.:-]+:/|[\w.-]+@[\w.-]+:")
"""Matches URLs, and the remote paths of scp, rsync and rclone: s3://bucket, host:/path, user@host:path."""


class LocalPath(click.Path):
    """A `Path` on a file system. A URL is refused, or `s3://backups` would become a local folder named `s3:`."""

    refusal = "URLs and remote paths are not supported"

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"path_type": Path, **options})

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and _REMOTE.match(value):
            # The value is not shown, because a URL can contain a password.
            self.fail(
                f"{self.refusal}. Name a path on a local or mounted file system, and copy the files with another "
                "tool. If this is a local name, begin it with ./",
                param,
                ctx,
            )
        if isinstance(value, str) and value.endswith("/") and not self.dir_okay:  # `Path` would drop the slash.
            self.fail(f"{value!r} names a folder. Name a file", param, ctx)
        return super().convert(value, param, ctx)


def is_same_file(first: Path, second: Path) -> bool:
    """True if both paths name one file, also through links, or will do so once it exists."""
    try:
        return first.samefile(second)
    except OSError:
        return os.path.realpath(first) == os.path.realpath(second)
