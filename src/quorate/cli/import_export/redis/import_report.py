"""The outcome of an import from Redis: its totals, its rejected keys and its function libraries."""

import json
from typing import IO

import click
import msgspec
from xxhash import xxh3_128_hexdigest

from quorate.base.errors import Forbidden
from quorate.base.plain_text import printable_line
from quorate.cli.import_export.copies import NOT_OWN_REASON
from quorate.cli.import_export.journal import REJECTS_SHOWN_MAX
from quorate.cli.import_export.redis.copier import Copier
from quorate.cli.import_export.redis.import_journal import Journal
from quorate.cli.import_export.redis.servers import KeyRefused
from quorate.cli.output.json_values import key_fields
from quorate.cli.output.tables import show_message


class Result(msgspec.Struct):
    """The totals that an import from Redis reports."""

    imported: int = 0
    compared: int = 0
    updated: int = 0
    """The number of keys that differed in the comparison, or changed during `--follow`, and were copied again."""
    deleted: int = 0
    rejected: int = 0
    rejects_file: str | None = None
    seconds: float = 0
    other_databases: list[int] = []
    """The non-empty databases that were not copied, because the URL selects a single database."""
    libraries: int = 0
    """The number of function libraries that were copied."""
    rejected_libraries: dict[str, str] = {}
    """For each library that was not copied, the reason."""


class Report:
    """Collects the totals, and writes each rejected key to `rejects_file`."""

    def __init__(self, rejects_file: IO[str]) -> None:
        self._rejects_file = rejects_file
        self.result = Result()
        self.examples: list[str] = []

    def reject(self, database: int, key: bytes, why: str) -> None:
        self.result.rejected += 1
        self._rejects_file.write(json.dumps({"database": database, **key_fields(key), "reason": why}) + "\n")
        if len(self.examples) < REJECTS_SHOWN_MAX:
            self.examples.append(f"  {printable_line(key[:200])}: {printable_line(why)}")


def copy_libraries(primaries: list[Copier], journal: Journal, overwrites: bool, result: Result) -> None:
    """Copy the function libraries. `primaries` has one copier for each primary."""
    result.libraries, result.rejected_libraries = 0, {}
    try:
        found = [copier.libraries() for copier in primaries]
    except Forbidden as error:  # A user who may only read keys can still import them, without the libraries.
        click.echo(f"warning: function libraries were not copied: {printable_line(str(error))}", err=True)
        return
    hashes = journal.position.libraries
    for name, code in {name: code for own in found for name, code in own.items()}.items():
        try:
            if any(own.get(name, code) != code for own in found):
                raise KeyRefused(
                    "the Redis primaries have different versions of this library. Load the same version on all of them"
                )
            held = primaries[0].copied_libraries().get(name)
            if held != code:
                if not overwrites and hashes.get(name) != (held and xxh3_128_hexdigest(held)):
                    raise KeyRefused(NOT_OWN_REASON)
                primaries[0].load_library(code)
            hashes[name] = xxh3_128_hexdigest(code)
            journal.save()
            result.libraries += 1
        except (KeyRefused, Forbidden) as error:
            result.rejected_libraries[printable_line(name)] = printable_line(str(error))


def print_summary(result: Result, examples: list[str], as_json: bool) -> None:
    if others := ", ".join(map(str, result.other_databases)):
        click.echo(
            f"warning: these databases have keys too, and were not copied: {others}. To copy all, remove the database "
            "from the URL",
            err=True,
        )
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(result)))
        return
    click.echo(
        f"compared {result.compared} keys with Redis after {result.seconds:.1f} s: {result.compared - result.rejected} "
        f"are equal ({result.updated} were copied again, and {result.deleted} others were deleted)"
    )
    if result.libraries:
        click.echo(f"copied {result.libraries} function libraries")
    for name, why in result.rejected_libraries.items():
        show_message(f"the function library {name} was not copied: {why}", err=True)
    if result.rejected:
        show_message(
            "\n".join([f"{result.rejected} keys differ. {result.rejects_file} lists them:", *examples]), err=True
        )
