"""Recognises the RDB and AOF files of Redis, and writes the shell commands that import them through a Redis server.

Only Redis reads every version of its formats. It gets a copy, because it moves and truncates AOF files on loading.
"""

import os
import re
import shlex
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import click

from quorate.base.errors import CallerError
from quorate.cli.connections.tls import tls_arguments

RDB_SIGNATURE: Final = rb"REDIS\d{4}|VALKEY\d{3}"
AOF_SIGNATURE: Final = rb"(#TS:\d+\r\n)?\*\d+\r\n\$\d+\r\n[A-Za-z]"
_MANIFEST_SIGNATURE: Final = rb"file .+ seq \d+ type [bhi]"
_AOF_PREAMBLE: Final = re.compile(rb"aof-(preamble|base)\xc0\x01")
"""Marks an RDB that begins an AOF. Loading that as an RDB would drop the commands after it."""
_AOF_PART: Final = re.compile(r"(.+)\.\d+\.(base|incr)\.(rdb|aof)")


class _RedisData(NamedTuple):
    description: str
    path: Path
    name_of_copy: str
    server_options: tuple[str, ...] = ()


def refuse_redis_files(path: Path) -> None:
    """If `path` is a file or folder of Redis, raise `CallerError` with the commands that import it."""
    with suppress(OSError):  # The import reports a path that it cannot read.
        if found := _find_data(Path(os.path.realpath(path))):
            raise CallerError(_advice_for(found, _connection_options()))


def _connection_options() -> list[str]:
    """Return the options with which another command reaches the same cluster, apart from the password."""
    given = click.get_current_context().params
    return [*[f"--{name}={given[name]}" for name in ("node", "user") if given[name]], *tls_arguments()]


def _advice_for(found: _RedisData, import_options: Sequence[str]) -> str:
    first = min(found.path.glob("*.base.rdb"), default=found.path)
    program = "valkey" if _read_head(first).startswith(b"VALKEY") else "redis"
    port = _unused_port()
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--loglevel", "warning", *found.server_options]
    commands = [
        "copy=$(mktemp -d)",
        f'cp -RL {shlex.quote(str(found.path))} "$copy/{found.name_of_copy}" && chmod -R u+w "$copy"',
        f'{program}-server --dir "$copy" {shlex.join(options)} & server=$!',
        f"while kill -0 $server && ! {program}-cli -p {port} ping 2>&1 | grep -q PONG; do sleep 1; done",
        shlex.join(["quorate", "import", f"redis://127.0.0.1:{port}", *import_options]) + ' --journal "$copy/journal"',
        'kill $server; wait $server; rm -r "$copy"',
    ]
    return (
        f"{found.path} is {found.description}, which only {program.title()} can read. These commands import a copy of "
        f"it. They need a {program}-server that is at least as new as the file:\n\n  " + "\n  ".join(commands)
    )


def _find_data(path: Path) -> _RedisData | None:
    if path.is_dir():
        # As Redis does, prefer the AOF, which has the later writes.
        patterns = ("*.manifest", "appendonlydir/*.manifest", "appendonly.aof", "dump.rdb")
        files = [file for pattern in patterns for file in sorted(path.glob(pattern)) if file.is_file()]
        return next(filter(None, map(_find_data, files)), None)
    part = _AOF_PART.fullmatch(path.name)
    if part and (whole := _find_data(path.with_name(f"{part[1]}.manifest"))):
        return whole
    head = _read_head(path)
    if path.suffix == ".manifest" and re.match(_MANIFEST_SIGNATURE, head):
        options = ("--appendonly", "yes", "--appendfilename", path.stem)
        return _RedisData("a folder of AOF files", path.parent, "appendonlydir", options)
    is_rdb = re.match(RDB_SIGNATURE, head)
    if re.match(AOF_SIGNATURE, head) or (is_rdb and (_AOF_PREAMBLE.search(head) or path.suffix == ".aof")):
        description = "only one part of an AOF" if part else "an AOF file"
        return _RedisData(description, path, "appendonly.aof", ("--appendonly", "yes"))
    return _RedisData("an RDB file", path, "dump.rdb") if is_rdb else None


def _read_head(path: Path) -> bytes:
    """Return the beginning of a regular file. Reading a pipe would take those bytes from the import."""
    if not path.is_file():
        return b""
    with path.open("rb") as file:
        return file.read(512)


def _unused_port() -> int:
    """Avoid the default port, where the commands could meet a live Redis."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
