"""`repair` and `compact`: run a node's background work now, on one node after another.

A repair is one pass of anti-entropy (SOSP 2007, §4.7), for example after a disk fault: each node verifies the checksums
of all its records, and then compares with every other node. If a command is interrupted, the current node finishes.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any

import click
import msgspec

from quorate.base.errors import CallerError, Forbidden, QuorateError, Unavailable
from quorate.base.members import Member
from quorate.cli.common.options import bucket_bytes
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.link import Cluster, MemberRoute, node_options
from quorate.cli.connections.member_routes import routed_members
from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from quorate.cli.output.tables import progress_bar, show_document, show_table, size_text
from quorate.metadata.workers import nodes_named

REPAIR_RUNNING_STATES = ("verifying", "comparing")


@click.command("repair", epilog="\b\nExamples:\n  quorate repair\n  quorate repair carts --json | jq .complete")
@click.argument("bucket", required=False)
@node_options
def repair_command(bucket: str | None, cluster: Cluster, as_json: bool) -> int:
    """Compare all replicas of BUCKET, or of all buckets, and repair damaged or different records.

    Safe to run repeatedly, under load. Exits with 5 if a node was unreachable or did not finish.
    """
    arguments = [bucket_bytes(bucket)] if bucket is not None else []
    members = routed_members(cluster)
    began = time.monotonic()
    passes: dict[str, dict[str, Any]] = {}
    with progress_bar(len(members)) as show_bar:
        for finished, member in enumerate(members):
            name = member["name"]
            try:
                for found in cluster.at(member).job(["KV.REPAIR", "START", *arguments], REPAIR_RUNNING_STATES):
                    passes[name], moved = found, found["received"] + found["sent"]
                    text = f"{name} is {found['state']}, {moved} records repaired, {found['damaged']} damaged"
                    show_bar(finished + repair_progress(found), text)
            except Forbidden:
                raise
            except QuorateError as error:
                passes[name] = {"state": "unreachable", "reason": str(error), "complete": False}
    document = summarise_passes(passes, time.monotonic() - began)
    show_document(document, as_json, _print_passes)
    if document["complete"]:
        if arguments and not document["repaired"]:
            with contextlib.suppress(Unavailable), cluster.link() as link:
                warn_if_unknown(link, arguments[0])
        return OK
    return ERROR if any(found["state"] == "failed" for found in passes.values()) else UNAVAILABLE


def summarise_passes(passes: dict[str, dict[str, Any]], seconds: float) -> dict[str, Any]:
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


def _print_passes(document: dict[str, Any]) -> None:
    rows, notes = [], []
    for name, found in document["nodes"].items():
        if found.get("reason"):
            notes.append(f"{name}: {found['reason']}")
        verified = _done_of_total_text(found["verified"], found["partitions"]) if "verified" in found else "–"
        first = [name, found["state"], verified, found.get("damaged")]
        for other, peer in found.get("peers", {}).items() or [("–", {})]:
            counts = [peer.get(field) for field in ("differed", "received", "sent")]
            compared = _done_of_total_text(peer.get("compared", 0), peer["shared"]) if "shared" in peer else "–"
            rows.append((*first, other, compared, *counts))
            first = [""] * len(first)
            if peer.get("reason"):
                notes.append(f"{name} with {other}: {peer['state']}: {peer['reason']}")
    show_table(("node", "state", "verified", "damaged", "with", "compared", "differed", "got", "gave"), rows)
    for note in notes:
        click.echo(note)
    text = f"{document['repaired']} records repaired, {document['damaged']} found damaged, in {document['seconds']} s"
    click.echo(text if document["complete"] else f"{text}; not everything was compared")


def _done_of_total_text(done: int, total: int) -> str:
    return f"all {total}" if done == total else f"{done} of {total}"


def repair_progress(found: dict[str, Any]) -> float:
    """Return the progress of a node's repair, from 0 to 1. Verifying checksums counts as one half, and comparing with
    peers as the other."""
    verified: float = found["verified"] / max(1, found["partitions"])
    peers = found["peers"].values()
    compared = sum(
        1.0
        if peer["state"] not in ("waiting", "comparing")
        else peer.get("compared", 0) / max(1, peer.get("shared", 0))
        for peer in peers
    )
    return (verified + (compared / len(peers) if peers else 1.0)) / 2


@click.command("compact", epilog="\b\nExamples:\n  quorate compact\n  quorate compact n2 --json | jq .freed_bytes")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@node_options
def compact_command(names: tuple[str, ...], cluster: Cluster, as_json: bool) -> int:
    """Rewrite the files of the named nodes, or of all nodes, without deleted and replaced values.

    Nodes do this automatically when it is worth the cost. Tombstones stay until `grace` has passed. Safe to run
    repeatedly, under load. Exits with 5 if a node was unreachable.
    """
    members = {member["name"]: member for member in routed_members(cluster)}
    chosen = list(dict.fromkeys(one for name in names or members for one in _member_names(members, name)))
    nodes: dict[str, dict[str, Any]] = {}
    with progress_bar(len(chosen)) as show_bar:
        for finished, name in enumerate(chosen):
            for found in _run_compaction(cluster.at(members[name])):
                nodes[name] = found
                share = found.get("done", 0) / found.get("total", 1)
                show_bar(finished + share, f"{name}: {found['state']}, {size_text(found.get('bytes'))}")
    states = {found["state"] for found in nodes.values()}
    freed_bytes = sum(max(0, found.get("bytes_before", 0) - found.get("bytes", 0)) for found in nodes.values())
    document = {"complete": states == {"done"}, "freed_bytes": freed_bytes, "nodes": nodes}
    show_document(document, as_json, _print_compactions)
    return OK if states == {"done"} else ERROR if "failed" in states else UNAVAILABLE


def _member_names(members: dict[str, dict[str, Any]], name: str) -> list[str]:
    """Return the names of the members that `name` stands for: one member, or all workers of a host."""
    if name in members:
        return [name]
    found = nodes_named([msgspec.convert(member, Member) for member in members.values()], name)
    if not found:
        raise CallerError(f"no member is named {name!r}. `quorate members` lists them")
    return [member.name for member in found]


def _run_compaction(node: MemberRoute) -> Iterator[dict[str, Any]]:
    try:
        yield from node.job(["KV.COMPACT", "START"], ["compacting"])
    except Forbidden:
        raise
    except CallerError as error:
        yield {"state": "failed", "reason": str(error)}
    except QuorateError as error:
        yield {"state": "unreachable", "reason": str(error)}


def _print_compactions(document: dict[str, Any]) -> None:
    rows = [
        (name, found["state"], size_text(found.get("bytes_before")), size_text(found.get("bytes")))
        for name, found in document["nodes"].items()
    ]
    show_table(("node", "state", "before", "after"), rows)
    for name, found in document["nodes"].items():
        if found.get("reason"):
            click.echo(f"{name}: {found['reason']}")
    click.echo(f"Freed {size_text(document['freed_bytes'])}.")
