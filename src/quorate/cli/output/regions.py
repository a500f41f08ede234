"""Regions in the output of commands. A cluster with one region shows none."""

from collections.abc import Iterable

from quorate.cli.output.tables import duration_text, show_table
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.node_report import RegionLag
from quorate.metadata.placement.regions import format_region

LAG_WARNING_S = 5.0
"""Replication lag is reported as a problem once writes for a region have been queued for this many seconds."""


def column(regions: Iterable[str | None]) -> tuple[str, ...]:
    """Return the title of the region column, or an empty tuple if all rows are in one region."""
    return ("region",) if len(set(regions)) > 1 else ()


def region_cell(region: str | None, title: tuple[str, ...]) -> tuple[str | None, ...]:
    """Return an empty tuple if the table has no region column."""
    return (region or None,) if title else ()


def print_regions(document: ClusterDocument) -> None:
    if regions := document.regions:
        names = [one.region for one in regions]
        rows = [
            (
                f"{name} (deciding)" if one.deciding else name or None,
                f"{one.up} of {one.nodes}",
                *map(_lag_text, map(one.behind.get, names)),
            )
            for name, one in zip(names, regions, strict=True)
        ]
        show_table(("region", "nodes up", *(f"behind {name or '–'}" for name in names)), rows)


def regions_behind(document: ClusterDocument) -> list[str]:
    """Return a warning line for each region that lags behind another one."""
    return [
        f"{format_region(region.region)} is {duration_text(behind.hints_s)} behind {format_region(other)}:"
        f" {behind.hints} writes wait"
        for region in document.regions or ()
        for other, behind in region.behind.items()
        if behind.hints and behind.hints_s >= LAG_WARNING_S
    ]


def small_region_warnings(document: ClusterDocument) -> list[str]:
    """Return a warning line for each region that has too few nodes to store the data."""
    return [
        f"{format_region(one.region)} stores no bucket with the defaults: it has {one.nodes} of the"
        f" {one.nodes_needed} nodes that this needs. Add nodes there."
        for one in document.regions or ()
        if one.nodes_needed
    ]


def delay_text(delay_ms: float) -> str:
    if delay_ms >= 1_000:
        return f"{delay_ms / 1_000:.1f} s"
    return f"{delay_ms:.0f} ms" if delay_ms >= 10 else f"{delay_ms:.1f} ms"


def arrivals_text(regions: dict[str, RegionLag]) -> str:
    """Describe how long a write takes to reach the other regions: "us 81 ms, ap 150 ms"."""
    known = [f"{format_region(region)} {delay_text(one.delay_ms)}" for region, one in regions.items() if one.delay_ms]
    unknown = [format_region(region) for region, one in regions.items() if not one.delay_ms]
    text = f"Time until a write reaches other regions: {', '.join(known)}." if known else ""
    return " ".join(filter(None, [text, f"Not measured yet: {', '.join(unknown)}." if unknown else ""]))


def _lag_text(behind: RegionLag | None) -> str:
    if behind is None:
        return "–"
    if behind.hints and behind.hints_s >= LAG_WARNING_S:
        return f"{duration_text(behind.hints_s)}, {behind.hints} writes"
    return "–" if behind.delay_ms is None else delay_text(behind.delay_ms)
