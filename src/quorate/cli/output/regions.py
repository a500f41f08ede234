"""Regions in the output of commands. A cluster with one region shows none."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from quorate.cli.output.tables import duration_text, show_table, shown, table_of
from quorate.dynamo.ring.ring import shown_region

Document = dict[str, Any]
BEHIND_SHOWN_S = 5.0
"""Writes that wait for a region for longer are a problem."""


def column(members: Iterable[Document]) -> tuple[str, ...]:
    """The title of the column with each member's region, if there are several."""
    return ("region",) if len({member.get("region", "") for member in members}) > 1 else ()


def cell(member: Document, title: tuple[str, ...]) -> tuple[str, ...]:
    """What is in this column for `member`."""
    return (shown(member.get("region", "")),) if title else ()


def print_regions(document: Document) -> None:
    """A table of the regions in the document of KV.STATUS, and how far each is behind the others."""
    regions = document.get("regions", [])
    if not regions:
        return
    table = table_of("region", "nodes up", *(f"behind {shown(each['region'])}" for each in regions))
    for region in regions:
        behind = [region["behind"].get(other["region"]) for other in regions]
        table.add_row(shown(region["region"]), f"{region['up']} of {region['nodes']}", *map(_behind_text, behind))
    show_table(table)


def regions_behind(document: Document) -> list[str]:
    """A line for each region for which writes of another one wait."""
    return [
        f"{shown_region(region['region'])} is {duration_text(behind['hints_s'])} behind {shown_region(other)}:"
        f" {behind['hints']} writes wait"
        for region in document.get("regions", [])
        for other, behind in region["behind"].items()
        if behind["hints"] and behind["hints_s"] >= BEHIND_SHOWN_S
    ]


def delay_text(delay_ms: float) -> str:
    """81.4 → "81 ms"; 0.42 → "0.4 ms"."""
    if delay_ms >= 1_000:
        return f"{delay_ms / 1_000:.1f} s"
    return f"{delay_ms:.0f} ms" if delay_ms >= 10 else f"{delay_ms:.1f} ms"


def arrivals_text(regions: dict[str, Document]) -> str:
    """ "Other regions have a write after: us 81 ms, ap 150 ms."."""
    known = [
        f"{shown_region(region)} {delay_text(one['delay_ms'])}" for region, one in regions.items() if one["delay_ms"]
    ]
    unknown = [shown_region(region) for region, one in regions.items() if not one["delay_ms"]]
    text = f"Other regions have a write after: {', '.join(known)}." if known else ""
    return " ".join(filter(None, [text, f"Not measured yet: {', '.join(unknown)}." if unknown else ""]))


def _behind_text(behind: Document | None) -> str:
    if behind is None:
        return "–"
    if behind["hints"] and behind["hints_s"] >= BEHIND_SHOWN_S:
        return f"{duration_text(behind['hints_s'])}, {behind['hints']} writes"
    return "–" if behind["delay_ms"] is None else delay_text(behind["delay_ms"])
