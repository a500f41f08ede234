"""`repair`: run one pass of anti-entropy now, on each node in turn (SOSP 2007, §4.7).

Replicas compare continuously; this command is for an immediate check, for example after a disk fault. Each node
verifies the checksums of all its records, and then compares with every other node. The command starts each pass,
follows it, and adds up the results. A busy node delays its progress replies briefly. If the command is interrupted, the
current node finishes its pass.
"""

from __future__ import annotations

import contextlib
import time
from typing import Any

import click

from quorate.base.errors import Forbidden, QuorateError, Unavailable
from quorate.cli.common.bucket_names import warn_if_unknown
from quorate.cli.common.options import bucket_bytes
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from quorate.cli.output.tables import progress_bar, show_document, show_table, table_of

RUNNING = ("verifying", "comparing")


@click.command("repair", epilog="\b\nExamples:\n  quorate repair\n  quorate repair carts --json | jq .complete")
@click.argument("bucket", required=False)
@node_options
def repair_command(bucket: str | None, cluster: Cluster, as_json: bool) -> int:
    """Compare all replicas of BUCKET, or of all buckets, and repair damaged or different records.

    Safe to run repeatedly, under load. Exits with 5 if a node was unreachable or did not finish.
    """
    arguments = [bucket_bytes(bucket)] if bucket is not None else []
    members = cluster.document("KV.RING")["members"]
    began = time.monotonic()
    passes: dict[str, dict[str, Any]] = {}
    with progress_bar(len(members)) as show_bar:
        for finished, member in enumerate(members):
            name = member["name"]
            try:
                for found in cluster.at(member).job(["KV.REPAIR", "START", *arguments], RUNNING):
                    passes[name], moved = found, found["received"] + found["sent"]
                    text = f"{name} is {found['state']}, {moved} records repaired, {found['damaged']} damaged"
                    show_bar(finished + progress_of(found), text)
            except Forbidden:
                raise
            except QuorateError as error:
                passes[name] = {"state": "unreachable", "reason": str(error), "complete": False}
    document = summary(passes, time.monotonic() - began)
    show_document(document, as_json, _print)
    if document["complete"]:
        if arguments and not document["repaired"]:
            with contextlib.suppress(Unavailable), cluster.link() as link:
                warn_if_unknown(link, arguments[0])
        return OK
    return ERROR if any(found["state"] == "failed" for found in passes.values()) else UNAVAILABLE


def summary(passes: dict[str, dict[str, Any]], seconds: float) -> dict[str, Any]:
    """Add up the results of all nodes' passes. `repaired` counts a record once for each replica that received it."""
    received = sum(found.get("received", 0) for found in passes.values())
    sent = sum(found.get("sent", 0) for found in passes.values())
    return {
        "complete": all(found["complete"] for found in passes.values()),
        "repaired": received + sent,
        "damaged": sum(found.get("damaged", 0) for found in passes.values()),
        "seconds": round(seconds, 1),
        "nodes": passes,
    }


def _print(document: dict[str, Any]) -> None:
    table = table_of("node", "state", "verified", "damaged", "with", "compared", "differed", "got", "gave")
    notes = []
    for name, found in document["nodes"].items():
        if found.get("reason"):
            notes.append(f"{name}: {found['reason']}")
        verified = _share(found["verified"], found["partitions"]) if "verified" in found else "–"
        first = [name, found["state"], verified, str(found.get("damaged", "–"))]
        for other, peer in found.get("peers", {}).items() or [("–", {})]:
            counts = [str(peer.get(field, "–")) for field in ("differed", "received", "sent")]
            compared = _share(peer.get("compared", 0), peer["shared"]) if "shared" in peer else "–"
            table.add_row(*first, other, compared, *counts)
            first = [""] * len(first)
            if peer.get("reason"):
                notes.append(f"{name} with {other}: {peer['state']}: {peer['reason']}")
    show_table(table)
    for note in notes:
        click.echo(note)
    text = f"{document['repaired']} records repaired, {document['damaged']} found damaged, in {document['seconds']} s"
    click.echo(text if document["complete"] else f"{text}; not everything was compared")


def _share(done: int, total: int) -> str:
    return f"all {total}" if done == total else f"{done} of {total}"


def progress_of(found: dict[str, Any]) -> float:
    """Return the progress of a node's pass, from 0 to 1. The scan counts as one half, and the comparisons as the
    other."""
    verified: float = found["verified"] / max(1, found["partitions"])
    peers = found["peers"].values()
    compared = sum(
        1.0
        if peer["state"] not in ("waiting", "comparing")
        else peer.get("compared", 0) / max(1, peer.get("shared", 0))
        for peer in peers
    )
    return (verified + (compared / len(peers) if peers else 1.0)) / 2
