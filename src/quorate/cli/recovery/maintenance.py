"""`repair` and `compact`: run a node's background work now, on one node after another.

A repair is one pass of anti-entropy (SOSP 2007, §4.7), for example after a disk fault: each node verifies the checksums
of all its records, and then compares with every other node. If a command is interrupted, the current node finishes.
"""

import contextlib
import time
from collections.abc import Iterator

import click
import msgspec
from msgspec import UNSET

from quorate.base.errors import CallerError, Forbidden, QuorateError, Unavailable
from quorate.base.members import Member
from quorate.cli.common.options import bucket_bytes
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.link import Cluster, MemberRoute, node_options
from quorate.cli.connections.member_routes import routed_members
from quorate.cli.exit_codes import ERROR, INCOMPLETE, OK, UNAVAILABLE
from quorate.cli.output.tables import progress_bar, show_document, show_message, show_table, size_text
from quorate.interface.calls.maintenance import (
    Compaction,
    RepairDocument,
    RepairedPeer,
    ShowCompaction,
    ShowRepair,
    StartCompaction,
    StartRepair,
)
from quorate.metadata.workers import nodes_named


class _RepairResult(msgspec.Struct, frozen=True):
    complete: bool
    repaired: int
    """Counts a record once for each replica that received it."""
    damaged: int
    seconds: float
    nodes: dict[str, RepairDocument]


@click.command("repair", epilog="\b\nExamples:\n  quorate repair\n  quorate repair carts --json | jq .complete")
@click.argument("bucket", required=False)
@node_options
def repair_command(bucket: str | None, cluster: Cluster, as_json: bool) -> int:
    """Compare all replicas of BUCKET, or of all buckets, and repair damaged or different records.

    Safe to run repeatedly, under load. Exits with 5 if a node was unreachable or did not finish.
    """
    start = StartRepair(b"" if bucket is None else bucket_bytes(bucket))
    began = time.monotonic()
    passes = _repair(cluster, routed_members(cluster), start)
    document = _RepairResult(
        all(found.complete for found in passes.values()),
        sum(found.received + found.sent for found in passes.values()),
        sum(found.damaged for found in passes.values()),
        round(time.monotonic() - began, 1),
        passes,
    )
    show_document(document, as_json, _print_passes, nodes=passes)
    if document.complete:
        if start.bucket and not document.repaired:
            with contextlib.suppress(Unavailable), cluster.link() as link:
                warn_if_unknown(link, start.bucket)
        return OK
    return ERROR if any(found.state == "failed" for found in passes.values()) else UNAVAILABLE


def _repair(cluster: Cluster, members: list[Member], start: StartRepair) -> dict[str, RepairDocument]:
    passes: dict[str, RepairDocument] = {}
    with progress_bar(len(members)) as show_bar:
        for finished, member in enumerate(members):
            name = member.name
            try:
                for found in cluster.at(member).job(start, ShowRepair()):
                    passes[name], moved = found, found.received + found.sent
                    text = f"{name} is {found.state}, {moved} records repaired, {found.damaged} damaged"
                    show_bar(finished + repair_progress(found), text)
            except Forbidden:
                raise
            except QuorateError as error:
                passes[name] = RepairDocument("unreachable", reason=str(error))
    return passes


def _print_passes(document: _RepairResult) -> None:
    rows, notes = [], []
    for name, found in document.nodes.items():
        if found.reason:
            notes.append(f"{name}: {found.reason}")
        verified = _done_of_total_text(found.verified, found.partitions) if found.partitions else "–"
        first = [name, found.state, verified, found.damaged if found.partitions else None]
        for other, peer in found.peers.items() or [("–", RepairedPeer())]:
            counts = [None] * 3 if peer.state == "waiting" else [peer.differed, peer.received, peer.sent]
            compared = _done_of_total_text(peer.compared, peer.shared) if peer.shared is not UNSET else "–"
            rows.append((*first, other, compared, *counts))
            first = [""] * len(first)
            if peer.reason:
                notes.append(f"{name} with {other}: {peer.state}: {peer.reason}")
    show_table(("node", "state", "verified", "damaged", "with", "compared", "differed", "got", "gave"), rows)
    for note in notes:
        click.echo(note)
    text = f"{document.repaired} records repaired, {document.damaged} found damaged, in {document.seconds} s"
    click.echo(text if document.complete else f"{text}; not everything was compared")


def _done_of_total_text(done: int, total: int) -> str:
    return f"all {total}" if done == total else f"{done} of {total}"


def repair_progress(found: RepairDocument) -> float:
    """Return the progress of a node's repair, from 0 to 1. Verifying checksums counts as one half, and comparing with
    peers as the other."""
    verified = found.verified / max(1, found.partitions)
    peers = found.peers.values()
    compared = sum(
        1.0 if peer.state not in ("waiting", "comparing") else peer.compared / max(1, peer.shared or 0)
        for peer in peers
    )
    return (verified + (compared / len(peers) if peers else 1.0)) / 2


@click.command("compact", epilog="\b\nExamples:\n  quorate compact\n  quorate compact n2 --json | jq .freed_bytes")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@node_options
def compact_command(names: tuple[str, ...], cluster: Cluster, as_json: bool) -> int:
    """Rewrite the files of the named nodes, or of all nodes, without deleted and replaced values.

    Nodes do this automatically when it is worth the cost. Tombstones stay until `grace` has passed. Safe to run
    repeatedly, under load. Without NAME, it first runs a repair, so that every replica has all deletes. Exits with 5 if
    a node was unreachable, and with 9 if a value that was deleted before the command may be left.
    """
    members = {member.name: member for member in routed_members(cluster)}
    chosen = list(dict.fromkeys(one for name in names or members for one in _member_names(members, name)))
    needs_repair = not names and len(members) > 1
    passes = _repair(cluster, list(members.values()), StartRepair(b"")) if needs_repair else {}
    is_repaired = all(found.complete for found in passes.values())
    if not is_repaired:
        show_message("The repair is incomplete, so a replica may lack deletes. `quorate repair` shows why.", err=True)
    nodes: dict[str, Compaction] = {}
    with progress_bar(len(chosen)) as show_bar:
        for finished, name in enumerate(chosen):
            for found in _run_compaction(cluster.at(members[name])):
                nodes[name] = found
                share = (found.done or 0) / (found.total or 1)
                show_bar(finished + share, f"{name}: {found.state}, {size_text(found.bytes)}")
    states = {found.state for found in nodes.values()}
    freed_bytes = sum(max(0, (found.bytes_before or 0) - (found.bytes or 0)) for found in nodes.values())
    document = {"complete": is_repaired and states == {"done"}, "freed_bytes": freed_bytes, "nodes": nodes}
    show_document(document, as_json, lambda _: _print_compactions(nodes, freed_bytes))
    if not states <= {"done", "incomplete"}:
        return ERROR if "failed" in states else UNAVAILABLE
    return OK if document["complete"] else INCOMPLETE


def _member_names(members: dict[str, Member], name: str) -> list[str]:
    """Return the names of the members that `name` stands for: one member, or all workers of a host."""
    if name in members:
        return [name]
    found = nodes_named(list(members.values()), name)
    if not found:
        raise CallerError(f"no member is named {name!r}. `quorate members` lists them")
    return [member.name for member in found]


def _run_compaction(node: MemberRoute) -> Iterator[Compaction]:
    try:
        yield from node.job(StartCompaction(), ShowCompaction())
    except Forbidden:
        raise
    except CallerError as error:
        yield Compaction("failed", str(error))
    except QuorateError as error:
        yield Compaction("unreachable", str(error))


def _print_compactions(nodes: dict[str, Compaction], freed_bytes: int) -> None:
    rows = [(name, one.state, size_text(one.bytes_before), size_text(one.bytes)) for name, one in nodes.items()]
    show_table(("node", "state", "before", "after"), rows)
    for name, found in nodes.items():
        if found.reason:
            left = "deleted values may be left: " if found.state == "incomplete" else ""
            show_message(f"{name}: {left}{found.reason}")
    click.echo(f"Freed {size_text(freed_bytes)}.")
