"""`where`: every copy of one key, on its replicas and in hints."""

import click

from quorate.base.plain_text import printable_line
from quorate.cli.common.options import bucket_bytes, key_bytes
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.other_sides import ask_other_sides
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.regions import column, region_cell
from quorate.cli.output.tables import names_text, show_document, show_line, show_table, size_text
from quorate.interface.calls.reports import LocateKey, ShowRing
from quorate.interface.reports.documents import CollectionCopy, KeyCopy, SiblingCopy, WhereDocument
from quorate.interface.reports.key_copies import join_sides

_WIDE_COLUMNS = ("size", "type", "written", "stored dot", "digest")


@click.command("where", epilog="\b\nExamples:\n  quorate where carts alice\n  quorate where carts alice --wide")
@click.argument("bucket")
@click.argument("key")
@click.option("--wide", is_flag=True, help="Also show sizes, types, times, stored dots and digests.")
@node_options
def where_command(bucket: str, key: str, wide: bool, cluster: Cluster, as_json: bool) -> None:
    """Show the replicas of KEY, what each has stored, and the hints that wait for them. It repairs nothing.

    \b
    milk@n1:2    the value milk with its dot: the second put of KEY that n1 coordinated
    {n1:2 n2:1}  a clock: this copy includes two puts of n1, and one of n2
    n1'          a second identity of n1: for a sibling of its own value, or after it lost its copy
    lacks        the writes that another copy includes, and this one does not

    Several values on one node are siblings: neither writer had seen the other's value. Long values are cut short.

    In a partition, the command also asks the other side, if it can connect to it. A stored dot, such as
    n1@19c144388471:65, has the node's identity and a counter that grows by 64 with each put.
    """
    call = LocateKey(key_bytes(key), bucket_bytes(bucket))
    with cluster.link() as link:
        document = link.call(call)
        if not {*document.preference_list, *document.fallbacks} <= set(document.sides[0]):
            ring = link.call(ShowRing())
            away = [member for member in ring.members if member.name not in document.sides[0]]
            document = join_sides(document, ask_other_sides(cluster, ring.cluster_id, away, call))
    show_document(document, as_json, lambda found: print_replicas(found, wide))


def print_replicas(document: WhereDocument, wide: bool = False) -> None:
    click.echo(f"slot {document.slot}, partition {document.partition}")
    show_line(f"preference list: {', '.join(document.preference_list)}")
    show_line(f"fallbacks, in this order: {names_text(document.fallbacks) or 'none'}")
    if len(document.sides) > 1:
        show_line(f"the network is split: {' | '.join(map(names_text, document.sides))}")
    region = column(one.region for one in document.replicas)
    rows = [row for copy in [*document.replicas, *document.hints] for row in _rows(copy, region, wide)]
    show_table(("node", *region, "state", "value", "clock", "lacks", *(_WIDE_COLUMNS if wide else ())), rows)
    show_line(document.summary)


def _rows(copy: KeyCopy, region: tuple[str, ...], wide: bool) -> list[tuple[object, ...]]:
    """Return one row for each value of a replica or hint."""
    owner = (copy.node, *region_cell(copy.region, region), f"hint for {copy.replica}" if copy.replica else copy.state)
    versions = (copy.short_clock or None, " ".join(copy.lacks or ()) or None)
    held = [*map(_sibling_cells, copy.siblings or ()), *map(_collection_cells, copy.cells or ())]
    rows: list[tuple[object, ...]] = []
    for value, *details in held or [(None,) * 5]:
        rows.append((*owner, value, *versions, *((*details, copy.digest or None) if wide else ())))
        owner, versions = ("",) * len(owner), ("", "")
    return rows


def _sibling_cells(sibling: SiblingCopy) -> tuple[str | None, ...]:
    size = size_text(sibling.value_bytes)
    if sibling.tombstone:
        value = "(tombstone)"
    else:
        value = "(expired)" if sibling.preview is None else printable_line(sibling.preview)
    text = f"{value}@{sibling.short_dot}{'' if sibling.tombstone else _expiry_text(sibling)}"
    return text, size, sibling.content_type or "bytes", iso_time(sibling.unix_ms), sibling.dot


def _collection_cells(cells: CollectionCopy) -> tuple[str | None, ...]:
    count = f"{cells.count:,} elements"
    members = printable_line(cells.preview or count)
    return f"{cells.type} [{members}]{_expiry_text(cells)}", count, cells.type, iso_time(cells.unix_ms), None


def _expiry_text(held: SiblingCopy | CollectionCopy) -> str:
    return f", expires {iso_time(held.expiry_ms)}" if held.expiry_ms else ""
