"""`hints`: the writes that each node stores for unreachable replicas (DeCandia et al., SOSP 2007, §4.6).

Each node reports its own figures. A node that does not respond is shown as unknown, not as having no hints.
"""

from __future__ import annotations

from typing import Any

import click

from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.tables import show_document, show_table, size_text, table_of
from quorate.node.reports.documents import hints_document


@click.command("hints", epilog="\b\nExamples:\n  quorate hints\n  quorate hints --json | jq .hints")
@node_options
def hints_command(cluster: Cluster, as_json: bool) -> None:
    """Show hints: writes that nodes store for others that are unreachable.

    Hints are delivered automatically when the node is back. In --json, `hints` and `bytes` are totals, `nodes` has the
    hints on each node (null if it did not answer), and `homes` has the hints for each replica.
    """
    document = hints_document(cluster.document("KV.STATUS"))
    show_document(document, as_json, _print)


def _print(document: dict[str, Any]) -> None:
    table = table_of("node", "for replica", "hints", "size", "of its limit")
    for name, kept in document["nodes"].items():
        if kept is None:
            table.add_row(name, "no answer", *("?",) * 3)
            continue
        share = f"{kept['bytes'] / kept['bytes_max']:.1%} of {size_text(kept['bytes_max'])}"
        if not kept["homes"]:
            table.add_row(name, "none", "0", size_text(0), share)
        for index, (replica, count) in enumerate(kept["homes"].items()):
            holder = name if index == 0 else ""
            table.add_row(holder, replica, str(count["hints"]), size_text(count["bytes"]), "" if index else share)
    show_table(table)
    if document["hints"]:
        each = ", ".join(f"{replica} {count['hints']}" for replica, count in document["homes"].items())
        click.echo(f"{document['hints']} hints wait for their replicas: {each}")
