"""`level show` and `level raise`: the cluster's feature level, which an operator raises as the last step of an
upgrade."""

import click

from quorate.cli.common.options import check_can_confirm, confirm, yes_option
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.hosts import names_by_host
from quorate.cli.output.tables import names_text, show_document, show_line
from quorate.interface.calls.members import Levels, RaiseLevel, ShowLevel


@click.group("level", epilog="\b\nExamples:\n  quorate level show\n  quorate level raise")
def level_command() -> None:
    """Show the cluster's feature level, or raise it after an upgrade."""


@level_command.command("show")
@node_options
def show_command(cluster: Cluster, as_json: bool) -> None:
    """Show the feature level, and the highest level that each host supports."""
    show_document(cluster.call(ShowLevel()), as_json, _print_levels)


@level_command.command("raise")
@yes_option
@node_options
def raise_command(yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Raise the feature level to the highest that all members support.

    Run it when all nodes are upgraded and up. Afterwards they use the formats of the new version, and cannot go back to
    the old one. Safe to run repeatedly, under load.
    """
    check_can_confirm(yes, as_json)
    if not yes:
        confirm("Nodes cannot go back to an older version afterwards. Continue?")
    show_document(cluster.call(RaiseLevel()), as_json, _print_levels)


def _print_levels(document: Levels) -> None:
    show_line(f"feature level {document.feature_level}")
    members: dict[int | None, list[str]] = {}
    for name, level in document.supported.items():
        members.setdefault(level, []).append(name)
    for level, names in members.items():
        hosts = names_by_host(names, list(document.supported))
        show_line(f"{names_text(hosts)}: {'no answer' if level is None else f'up to level {level}'}")
