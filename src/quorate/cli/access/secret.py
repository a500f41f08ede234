"""`secret rotate` and `secret show`: manage the cluster secret, which a new node presents when it asks to join.

The secret is never sent over the client port, so a client password is not enough to learn it. `show` reads it from a
member's data directory.
"""

import time
from collections.abc import Sequence
from pathlib import Path

import click

from quorate.base.errors import StartupError
from quorate.cli.common.options import Duration, LocalPath, check_can_confirm, json_option, yes_option
from quorate.cli.connections.cluster_link import POLL_INTERVAL_S, ClusterLink, sleep_poll_interval
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from quorate.cli.output.tables import show_document, show_line, show_message
from quorate.interface.calls.access import BeginRotation, FinishRotation, Rotation, ShowRotation

REMOVED_NODE_TEXT = "a removed node that may still have writes to hand over"
_RECONNECT_ADVICE = (
    " To bring it back, copy cluster.json from the data directory of a running node to its host, and start it once "
    "with `quorate start --data DIR --cluster cluster.json`."
)


@click.group("secret", epilog="\b\nExamples:\n  quorate secret rotate\n  quorate secret show --data /var/lib/quorate")
def secret_command() -> None:
    """Change the cluster secret, or print it for new nodes."""


@secret_command.command("show", epilog="\b\nExample:\n  quorate secret show --data /var/lib/quorate")
@click.option(
    "--data",
    required=True,
    type=LocalPath(exists=True, file_okay=False),
    help="Data directory of a running node.",
)
@json_option
def show_command(data: Path, as_json: bool) -> None:
    """Print the cluster secret, which a new node needs to ask to join.

    Set it as QUORATE_SECRET, or as `secret` in the configuration of the new node.
    """
    from quorate.server.cluster.cluster_file import read_cluster_file  # noqa: PLC0415 - only `show` needs it

    found = [*data.glob("cluster.json"), *sorted(data.glob("*/cluster.json"))]
    # A worker that has left keeps its last secret.
    cluster = max(filter(None, map(read_cluster_file, found)), key=lambda one: one.ring.version, default=None)
    if cluster is None:
        raise StartupError(f"{data} is not a node's data directory. Pass a member's directory in --data")
    show_document({"secret": cluster.secret}, as_json, lambda _: show_message(cluster.secret))


@secret_command.command("rotate", epilog="\b\nExample:\n  quorate secret rotate")
@click.option(
    "--now",
    is_flag=True,
    help="Do not wait for nodes that are down, or that were removed and may still have writes to hand over.",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=Duration(click.IntRange(1)),
    default=3600,
    help="Time to wait for nodes that are down.  [default: 1h]",
)
@yes_option
@node_options
def rotate_command(now: bool, timeout_s: int, yes: bool, cluster: Cluster, as_json: bool) -> int:
    """Replace the cluster secret and the members' key while the cluster runs.

    First all members accept a new secret beside the old one, then they drop the old one. No connection is closed. If
    you interrupt the command, both stay valid: run it again to continue.

    A node that is down when the old secret is dropped cannot reconnect. The command waits for it, unless you
    add --now. Start such a node with --cluster FILE, a copy of the cluster.json of a running node.

    Afterwards, update the configuration of the nodes. They need it to join, and to return after they have lost their
    disk. `quorate secret show` prints the new secret.

    This also replaces all access keys for DynamoDB's API. `quorate user access-key` prints the new ones.
    """
    if now:
        check_can_confirm(yes, as_json)
    with ClusterLink(*cluster) as link:
        link.learn_members()
        document = link.ask_any_member(BeginRotation())
        document = _wait_for_acceptance(link, document, 0 if now else timeout_s)
        needed = nodes_needing_old_secret(document)
        if needed and not now:
            show_document(document, as_json, _print_rotation)
            return UNAVAILABLE
        if needed and not yes and not click.confirm(f"Cut off {', '.join(needed)}?", err=True):
            click.echo("both secrets stay valid", err=True)
            return ERROR
        if document.rotating:
            document = link.ask_any_member(FinishRotation(now))
    show_document(document, as_json, lambda shown: _print_rotation(shown, needed), cut_off=needed)
    return OK


def _wait_for_acceptance(link: ClusterLink, document: Rotation, timeout_s: float) -> Rotation:
    """Wait until all members accept the new secret, for at most `timeout_s`."""
    ends_at = time.monotonic() + max(timeout_s, 2 * POLL_INTERVAL_S)
    said: list[str] = []
    while document.rotating and (needed := nodes_needing_old_secret(document)):
        if time.monotonic() > ends_at:
            break
        if needed != said and timeout_s:
            show_message(
                f"Both secrets are valid. Waiting for {', '.join(needed)}. For a host that is gone for good, such as a "
                "replaced one, press Ctrl-C and run `quorate secret rotate --now`",
                err=True,
            )
            said = needed
        sleep_poll_interval()
        document = link.ask_any_member(ShowRotation())
    return document


def nodes_needing_old_secret(document: Rotation) -> list[str]:
    """Return the nodes that could not reconnect if the old secret were dropped now."""
    return [*document.missing, *([REMOVED_NODE_TEXT] if document.owes else [])]


def _print_rotation(document: Rotation, cut_off: Sequence[str] = ()) -> None:
    if document.rotating:
        show_line(
            "Both secrets are valid, because the old one is still needed by "
            f"{', '.join(nodes_needing_old_secret(document))}. "
            "Run the command again to continue, or add --now to cut them off."
        )
    else:
        show_line(
            "The cluster accepts only its new secret. `quorate secret show --data DIR` prints it on a member's host."
        )
        for name in cut_off:
            show_line(f"Cut off: {name}.{'' if name == REMOVED_NODE_TEXT else _RECONNECT_ADVICE}")
