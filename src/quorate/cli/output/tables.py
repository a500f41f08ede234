"""The output of commands: JSON for scripts, tables and progress bars for people.

Tables and bars use rich. Importing it takes longer than the rest of a command, so it is imported only when needed.
"""

import json
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, cast

import click

from quorate.base.plain_text import duration_text as duration_text  # noqa: PLC0414 - commands import it from here
from quorate.base.plain_text import names_text as names_text  # noqa: PLC0414
from quorate.base.plain_text import printable, printable_line
from quorate.base.plain_text import size_text as size_text  # noqa: PLC0414
from quorate.cli.output.hosts import map_strings, strip_common_domain
from quorate.interface.reports.reply import document_of

if TYPE_CHECKING:
    from rich.text import Text

UNLIMITED_WIDTH = 10_000
_STATE_STYLES = {"up": "green", "fenced": "red", "silent": "yellow", "unreachable": "red", "down": "red"}
_STATE_STYLES |= {"running": "green", "scheduled": "green", "idle": "dim", "failing": "red"}
_PIPE_WIDTH: ContextVar[int | None] = ContextVar("pipe_width", default=None)


def show_document[T](document: T, as_json: bool, as_text: Callable[[T], None], **more: object) -> None:
    """Print `document` as JSON, with the fields `more`, or with `as_text`."""
    if as_json:
        show_json(document, **more)
    else:
        show_text(document, as_text)


def show_json(document: object, **more: object) -> None:
    """Print `document` with the fields `more`. A node's reply appears as it was received."""
    click.echo(json.dumps(document_of(document) | document_of(more) if more else document_of(document), indent=1))


def show_text[T](document: T, as_text: Callable[[T], None]) -> None:
    """Call `as_text` with a printable copy of `document`. On a terminal, its host names are shortened."""
    if screen_width() is not None:
        document, ends = strip_common_domain(document)
        if ends:
            show_line(f"Names are shown without {' and '.join(ends)}")
    as_text(printable_document(document))


def show_message(text: str, err: bool = False) -> None:
    """Print text that may quote an argument, a name or an error, with its control characters escaped."""
    click.echo(printable(text), err=err)


def printable_document[T](document: T) -> T:
    """Return a copy of `document` in which all control characters are escaped."""
    return cast(T, map_strings(document, printable))


def screen_width() -> int | None:
    """The width of the terminal, or COLUMNS. None if the output goes to a file or pipe."""
    if sys.stdout.isatty() or "COLUMNS" in os.environ:
        return shutil.get_terminal_size().columns
    return None


@contextmanager
def width_without_terminal(columns: int | None) -> Iterator[None]:
    """Fit tables and lines into this many columns if they go to a file or pipe."""
    token = _PIPE_WIDTH.set(columns)
    try:
        yield
    finally:
        _PIPE_WIDTH.reset(token)


@contextmanager
def progress_bar(total: float, width: int = 40, time_left: bool = False) -> Iterator[Callable[[float, str], None]]:
    """Yield a function `show(completed, text)` that updates a progress bar. Without a terminal, it does nothing."""
    if not sys.stderr.isatty():
        yield lambda completed, text: None
        return
    from rich.console import Console  # noqa: PLC0415
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn  # noqa: PLC0415

    columns = (BarColumn(width), TextColumn("{task.percentage:>3.0f}%  {task.description}", markup=False))
    clock = TimeRemainingColumn() if time_left else TimeElapsedColumn()
    with Progress(*columns, clock, console=Console(stderr=True)) as bar:
        task = bar.add_task("", total=total)
        yield lambda completed, text: bar.update(task, completed=completed, description=printable_line(text))


def show_table(titles: Iterable[str], rows: Iterable[Sequence[object]], by_importance: bool = False) -> None:
    """Print a table on stdout. None is shown as a dash, and an empty row ends a section.

    With `by_importance`, the last columns are left out if the screen is too narrow.
    """
    from rich import box, text  # noqa: PLC0415
    from rich.console import Console  # noqa: PLC0415
    from rich.table import Column, Table  # noqa: PLC0415

    columns = [Column(printable(title), overflow="fold") for title in titles]
    table = Table(*columns, box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    for row in rows:
        cells = ["–" if cell is None else cell if isinstance(cell, text.Text) else printable(str(cell)) for cell in row]
        if cells:
            table.add_row(*cells)
        else:
            table.add_section()
    console = Console(width=screen_width() or _PIPE_WIDTH.get() or UNLIMITED_WIDTH, markup=False, emoji=False)
    unlimited = console.options.update(width=UNLIMITED_WIDTH)
    hidden: list[str] = []
    while by_importance and console.measure(table, options=unlimited).maximum > console.width and table.columns[1:]:
        hidden.insert(0, str(table.columns.pop().header))
    console.print(table)
    if hidden:
        show_line(f"More columns in a wider window, or with --json: {', '.join(hidden)}")


def show_line(text: str, mark: str = "") -> None:
    """Print `text` on stdout after a coloured `mark`, and wrap it. Commands in `backquotes` are never split."""
    text = mark + printable(text)
    width = screen_width() or _PIPE_WIDTH.get()
    if width is not None:
        whole = re.sub("`[^`]*`", lambda command: command[0].replace(" ", "\0"), text)
        lines = textwrap.wrap(whole, width, break_long_words=False, break_on_hyphens=False, subsequent_indent="  ")
        text = "\n".join(lines).replace("\0", " ")
    click.echo(click.style(mark, fg="yellow", bold=True) + text.removeprefix(mark))


def coloured_state(state: str) -> Text:
    from rich.text import Text  # noqa: PLC0415

    return Text.assemble((printable_line(state), _STATE_STYLES.get(state, "yellow")))
