"""The rows of the headline tables, and their Markdown."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

BEGIN, END = "<!-- Written by `make headline`. -->", "<!-- End of `make headline`. -->"


class Row(NamedTuple):
    """One kind of work on each store, or a setting under which the following rows were measured."""

    title: str
    cells_by_store: Mapping[str, float | str | None]
    """A value of None means that the store was overloaded."""
    is_for_readme: bool = False


def format_tables(rows: Sequence[Row]) -> str:
    """Return one table for each set of stores, in the order of their first rows."""
    lines_by_stores: dict[tuple[str, ...], list[str]] = {}
    for row in rows:
        stores = tuple(row.cells_by_store)
        head = [_format_line("", *stores), "|---" * (1 + len(stores)) + "|"]
        line = _format_line(row.title, *map(_format_cell, row.cells_by_store.values()))
        lines_by_stores.setdefault(stores, head).append(line)
    return "\n\n".join("\n".join(lines) for lines in lines_by_stores.values())


def replace_figures(page: Path, markdown: str) -> None:
    """Replace the text between the page's markers."""
    before, rest = page.read_text().split(BEGIN)
    _, after = rest.split(END)
    page.write_text(f"{before}{BEGIN}\n\n{markdown}\n\n{END}{after}")


def _format_line(*cells: str) -> str:
    return "| " + " | ".join(cells) + " |"


def _format_cell(value: float | str | None) -> str:
    if value is None:
        return "overloaded"
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if value >= 10 else f"{value:.2f}"
