"""`staleness`: how soon a read sees an acknowledged write, for every r and w, from a node's measurements.

The output never promises more than was measured. Shares are rounded down, and a share that cannot be distinguished from
1 (`resolution` in the document) is shown as "more than".
"""

from math import floor

import click

from quorate.cli.common.options import bucket_bytes
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.regions import arrivals_text
from quorate.cli.output.tables import show_document, show_table
from quorate.interface.calls.reports import EstimateStaleness
from quorate.interface.reports.documents import Freshness, StalenessDocument, Wait
from quorate.metadata.placement.regions import format_region

SHOWN_DELAYS_MS = (0.0, 1.0, 10.0, 100.0)
_ALWAYS_FRESH_TEXT = "every read sees every acknowledged write, unless a fallback replaces a replica"


@click.command(
    "staleness", epilog="\b\nExamples:\n  quorate staleness\n  quorate staleness carts --json | jq .configurations"
)
@click.argument("bucket", required=False)
@node_options
def staleness_command(bucket: str | None, cluster: Cluster, as_json: bool) -> None:
    """Estimate how soon reads see writes in BUCKET, for every r and w. Without BUCKET, use the defaults.

    The estimate uses the latencies that the node has measured in the last one or two minutes, without the client's
    network. It assumes that any replica may coordinate a read. --json also has figures for reads at other replicas than
    the one that took the write.
    """
    document = cluster.call(EstimateStaleness(b"" if bucket is None else bucket_bytes(bucket)))
    show_document(document, as_json, print_staleness)


def staleness_text(document: StalenessDocument) -> str:
    """Summarise in one line how soon reads see writes with the bucket's current r and w."""
    quorums = f"n={document.n} r={document.r} w={document.w}"
    if document.r + document.w > document.n:
        return f"{quorums}: {_ALWAYS_FRESH_TEXT}"
    if not document.ready:
        return f"{quorums}: {document.reason}"
    found = next((cell for cell in document.configurations if cell.current), None)
    if found is None:
        return f"{quorums}: there are only {document.replicas} replicas"
    at_once, soon, later = (_fresh_share_text(document, found, after_ms) for after_ms in (0.0, 1.0, 10.0))
    return f"{quorums}: {at_once} of reads fresh immediately after the ack, {soon} within 1 ms, {later} within 10 ms"


def _fresh_share_text(document: StalenessDocument, cell: Freshness, after_ms: float) -> str:
    return share_text(cell.fresh[document.times_ms.index(after_ms)], document.resolution)


def share_text(share: float, resolution: float) -> str:
    """Format a fraction as a percentage, with more decimals close to 100%: 0.99234 → "99.2%". Above what the
    measurement can resolve, the text begins with ">"."""
    known = 1.0 - resolution
    if share > known:
        return f">{_truncated_percentage(known)}"
    return _truncated_percentage(share)


def _truncated_percentage(share: float) -> str:
    digits = 0 if share < 0.9 else 1 if share < 0.999 else 2
    scale: int = 10**digits
    return f"{floor(share * 100 * scale + 1e-6) / scale:.{digits}f}%"


def print_staleness(document: StalenessDocument) -> None:
    measured = document.measured
    click.echo(
        f"{document.seen_by} has timed {measured.writes} writes and {measured.reads} reads of others "
        f"in the last {measured.window_s:.0f} s"
    )
    click.echo(staleness_text(document))
    if document.regions:
        click.echo(f"This holds within {format_region(document.region or '')}. {arrivals_text(document.regions)}")
    if not document.ready:
        if document.r + document.w > document.n:
            click.echo(f"no estimates for other values of r and w: {document.reason}")
        return
    times = [f"{after_ms:g} ms" if after_ms else "at once" for after_ms in SHOWN_DELAYS_MS]
    rows = [_quorum_row(document, cell) for cell in document.configurations]
    show_table(("r", "w", *times, "99.9% within", "gets wait", "puts wait"), rows)
    click.echo("* current setting; certain: r + w > n, as long as no fallback replaces a replica")
    click.echo("time that gets and puts wait for other replicas: p50 / p99 / p99.9 in ms")


def _quorum_row(document: StalenessDocument, cell: Freshness) -> list[str]:
    mark = "*" if cell.current else ""
    if cell.certain:
        fresh = ["certain", *["–"] * len(SHOWN_DELAYS_MS)]
    else:
        fresh = [_fresh_share_text(document, cell, after_ms) for after_ms in SHOWN_DELAYS_MS]
        fresh.append(f"{cell.fresh_within_ms.p999:.3g} ms")
    return [
        f"{cell.r}{mark}",
        str(cell.w),
        *fresh,
        _format_latencies(cell.read_wait_ms),
        _format_latencies(cell.write_wait_ms),
    ]


def _format_latencies(found: Wait | None) -> str:
    return "not measured" if found is None else " / ".join(f"{ms:.2g}" for ms in (found.p50, found.p99, found.p999))
