"""`compact`: free disk space now, on one node after another. If it is interrupted, the current node still finishes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from quorate.base.errors import CallerError, Forbidden, QuorateError
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from quorate.cli.output.tables import progress_bar, show_document, show_table, size_text, table_of


@click.command("compact", epilog="\b\nExamples:\n  quorate compact\n  quorate compact n2 --json | jq .freed_bytes")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@node_options
def compact_command(names: tuple[str, ...], cluster: Cluster, as_json: bool) -> int:
    """Rewrite the files of the named nodes, or of all nodes, without deleted and replaced values.

    Nodes do this automatically when it is worth the cost. Tombstones stay until `grace` has passed. Safe to run
    repeatedly, under load. Exits with 5 if a node was unreachable.
    """
    members = {member["name"]: member for member in cluster.document("KV.RING")["members"]}
    if unknown := [name for name in names if name not in members]:
        raise CallerError(f"no member is named {unknown[0]!r}. `quorate members` lists them")
    chosen = list(dict.fromkeys(names or members))
    nodes: dict[str, dict[str, Any]] = {}
    with progress_bar(len(chosen)) as show_bar:
        for finished, name in enumerate(chosen):
            for found in _compaction(cluster.at(members[name])):
                nodes[name] = found
                share = found.get("done", 0) / found.get("total", 1)
                show_bar(finished + share, f"{name}: {found['state']}, {_size(found.get('bytes'))}")
    states = {found["state"] for found in nodes.values()}
    freed_bytes = sum(max(0, found.get("bytes_before", 0) - found.get("bytes", 0)) for found in nodes.values())
    show_document({"complete": states == {"done"}, "freed_bytes": freed_bytes, "nodes": nodes}, as_json, _print)
    return OK if states == {"done"} else ERROR if "failed" in states else UNAVAILABLE


def _compaction(node: Cluster) -> Iterator[dict[str, Any]]:
    try:
        yield from node.job(["KV.COMPACT", "START"], ["compacting"])
    except Forbidden:
        raise
    except CallerError as error:
        yield {"state": "failed", "reason": str(error)}
    except QuorateError as error:
        yield {"state": "unreachable", "reason": str(error)}


def _print(document: dict[str, Any]) -> None:
    table = table_of("node", "state", "before", "after")
    for name, found in document["nodes"].items():
        table.add_row(name, found["state"], _size(found.get("bytes_before")), _size(found.get("bytes")))
    show_table(table)
    for name, found in document["nodes"].items():
        if found.get("reason"):
            click.echo(f"{name}: {found['reason']}")
    click.echo(f"Freed {_size(document['freed_bytes'])}.")


def _size(size_bytes: int | None) -> str:
    return "–" if size_bytes is None else size_text(size_bytes)
