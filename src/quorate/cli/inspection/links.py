"""The links in `quorate status`: a table of backlogs, and warnings about the network."""

from quorate.cli.output.tables import duration_text, names_text, show_table, size_text
from quorate.interface.reports.documents import ClusterDocument, LinkStatus


def print_links(status: ClusterDocument) -> None:
    if status.links:
        show_table(("link", "backlog", "writes", "oldest", "rate", "catches up"), map(_row, status.links))


def _row(link: LinkStatus) -> tuple[str, ...]:
    return (
        f"{link.source or '–'} to {link.target or '–'}" if link.between_regions else f"to {link.target}",
        ("over " if link.sends_collections else "") + size_text(link.bytes),
        f"{link.writes:,}",
        duration_text(link.lag_s) if link.lag_s >= 1 else "–",
        f"{size_text(link.bytes_per_s)}/s",
        _outlook_text(link),
    )


def _outlook_text(link: LinkStatus) -> str:
    if not link.connected:
        return "no connection"
    if link.needs_repair:
        return "after repair"
    if link.sends_collections:
        return "after large collections"
    if link.catch_up_s is None:
        return "not at this rate"
    return f"in {duration_text(link.catch_up_s)}" if link.catch_up_s else "up to date"


def network_lines(status: ClusterDocument) -> list[str]:
    """Return a line for each fault of the network, and one for each side with the requests that work there."""
    lines = [f"{fault.text} {fault.advice}" for fault in status.network.faults]
    for side in status.network.sides if lines else ():
        where = f"On {names_text(status.shorten(side.nodes))}: " if len(status.network.sides) > 1 else ""
        if side.effects:
            lines.append(where + " ".join(effect.text for effect in side.effects))
    return lines


def unstable_lines(status: ClusterDocument) -> list[str]:
    """Return a warning for each group of nodes that keeps reconnecting to the same peers."""
    peers_of: dict[str, list[str]] = {}
    for pair in status.unstable_pairs:
        peers_of.setdefault(pair.nodes[0], []).append(pair.nodes[1])
    groups: dict[str, list[str]] = {}
    for name, peers in peers_of.items():
        groups.setdefault(names_text(status.shorten(peers)), []).append(name)
    return [
        f"Connections from {names_text(status.shorten(names))} to {peers} keep breaking. Check the network."
        for peers, names in groups.items()
    ]
