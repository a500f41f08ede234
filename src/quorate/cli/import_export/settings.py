"""The options of an import."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from quorate.base.errors import CallerError
from quorate.cli.common.options import is_same_file
from quorate.cli.connections.link import Cluster

REJECTS_SHOWN_MAX = 10


class Settings(NamedTuple):
    cluster: Cluster
    concurrency: int
    patience_s: float
    restart: bool
    journal_path: Path | None
    rejects_path: Path | None

    def beside(self, file: Path) -> Settings:
        """Return these settings with the default paths of the journal and the report, which are named after `file`."""
        return self._replace(
            journal_path=self.journal_path or file.with_name(file.name + ".quorate-import"),
            rejects_path=self.rejects_path or file.with_name(file.name + ".rejects.jsonl"),
        )


class RedisTls(NamedTuple):
    """The certificate and key files for connecting to a Redis with TLS."""

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None


def check_own_files(journal: Path, rejects: Path, sources: Iterable[Path]) -> None:
    """Raises `CallerError` if the files that an import overwrites are each other, or a file that it reads."""
    if is_same_file(journal, rejects):
        raise CallerError("--journal and --rejects name the same file. Give each its own")
    for source in sources:
        for option, path in (("--journal", journal), ("--rejects", rejects)):
            if is_same_file(path, source):
                raise CallerError(f"{option} would overwrite {path}, which the import reads. Name another file")
