"""`force`: continue without a majority that is permanently lost.

This is the only change without consensus. If the lost nodes are in fact running, two clusters continue under one name,
and the writes on the lost nodes' side are discarded. So the command explains the risk, and the operator must type an
unusual word to confirm.
"""

from collections.abc import Sequence

import click

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.base.plain_text import printable
from quorate.cli.common.options import (
    check_can_confirm,
    even_if_running_option,
    exit_without_changes,
    remedy_options,
    yes_option,
)
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.membership.transfers import print_transfers
from quorate.cli.option_advice import advice_on_options
from quorate.cli.output.tables import printable_document, show_json, show_message
from quorate.interface.calls.members import ForceRemoval, ListMembers, PreviewForce
from quorate.interface.calls.reports import ShowRing
from quorate.interface.membership import Remedy
from quorate.metadata.plans.removal_advice import names_for_command
from quorate.metadata.workers import nodes_named

CONFIRMATION_WORD = "lost"
ID_DIGITS_MIN = 6


@click.command("force", epilog="\b\nExample:\n  quorate force --lost n2 --lost n3")
@click.option(
    "--lost",
    "lost",
    multiple=True,
    required=True,
    metavar="NODE",
    help="A host or worker that is lost for good. Repeatable.",
)
@even_if_running_option
@remedy_options
@yes_option
@node_options
def force_command(
    lost: tuple[str, ...],
    even_if_running: bool,
    delete_buckets: tuple[str, ...],
    accept_partial_transactions: bool,
    cluster: Cluster,
    as_json: bool,
    yes: bool,
) -> None:
    """Remove hosts that are lost for good, without a majority.

    Name all lost hosts or workers in one command. Use it if `quorate replace` and `quorate leave` cannot remove them:

    \b
    - The remaining hosts are not a majority.
    - Several hosts are lost at the same time.
    - Too few hosts would remain for a bucket's n, and you have no new one.

    It gives up the writes that only the lost nodes have, and any change of members or buckets in progress. The
    remaining replicas then repair each other. The prompt names the buckets that may lose data. The command is refused
    if a lost node still answers, or if transactions could remain half-applied. The error then lists your choices.
    """
    check_can_confirm(yes, as_json)
    remedy = Remedy(delete_buckets, accept_partial_transactions)
    with ClusterLink(*cluster) as link:
        members = link.call(ListMembers()).members
        ring = link.call(ShowRing())
        staying = _remaining_members(members, lost)
        if not yes:
            _ask(ring.cluster_id, lost, staying, _preview_force(link, lost, remedy))
        document = link.call(ForceRemoval(list(lost), even_if_running, remedy))
    if as_json:
        show_json(document)
    else:
        print_transfers(printable_document(document))
        for warning in document.warnings:
            click.secho("warning: ", fg="yellow", bold=True, nl=False)
            show_message(warning)


def _remaining_members(known: Sequence[Member], lost: tuple[str, ...]) -> list[str]:
    """The names of the remaining members. Raises `CallerError` if `lost` names an unknown node, or all nodes."""
    gone: list[Member] = []
    for name in lost:
        found = nodes_named(known, name)
        if not found:
            names = ", ".join(member.name for member in known)
            raise CallerError(f"no member is named '{name}'. Members: {names}")
        gone += found
    staying = names_for_command(known, [member.number for member in known if member not in gone])
    if not staying:
        raise CallerError("no node would remain: name only the lost nodes")
    return staying


def _preview_force(link: ClusterLink, lost: tuple[str, ...], remedy: Remedy) -> list[str]:
    """Return the warnings that forcing would cause, without forcing. Raises `CallerError` if it is not possible."""
    cost = link.call(PreviewForce(list(lost), remedy))
    if cost.blocked:
        raise CallerError(f"nothing was changed: {'; '.join([*cost.blocked, *advice_on_options(cost)])}")
    return cost.warnings


def _ask(cluster_id: str, lost: tuple[str, ...], staying: list[str], warnings: list[str]) -> None:
    """Warn of data loss, and exit unless the operator types the confirmation."""
    click.secho("THIS CAN LOSE ACKNOWLEDGED WRITES.", fg="red", bold=True, err=True)
    show_message(
        f"The cluster continues without {', '.join(lost)}, on {', '.join(staying)}.\n"
        "- Writes that only the lost nodes have are given up, and so is any change in progress.\n"
        "- A lost node that comes back hands over its values and stops for good. Its changes of members and buckets\n"
        "  are dropped.\n"
        "- If `quorate replace NODE --by NEW --stopped` or `quorate leave NODE --stopped` works, use that instead.",
        err=True,
    )
    for warning in warnings:
        click.echo(f"{click.style('warning:', fg='yellow', bold=True)} {printable(warning)}", err=True)
    typed = click.prompt(
        f"Type '{CONFIRMATION_WORD}', or the beginning of the cluster's id ({cluster_id[:ID_DIGITS_MIN]}…), to "
        "continue",
        default="",
        show_default=False,
        err=True,
    ).strip()
    if typed != CONFIRMATION_WORD and not (len(typed) >= ID_DIGITS_MIN and cluster_id.startswith(typed)):
        exit_without_changes()
