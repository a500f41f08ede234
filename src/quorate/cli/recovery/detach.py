"""`detach`: turn copies of a cluster's data directories into a separate cluster."""

import json
from pathlib import Path

import click

from quorate.cli.common.options import LocalPath, check_can_confirm, confirm, json_option, yes_option
from quorate.cli.output.tables import show_message
from quorate.metadata.workers import by_host
from quorate.net.address import split_address


@click.command(
    "detach",
    epilog="\b\nExample, on each of the copies:\n  quorate detach --data /srv/copy/n1 --as staging "
    "--peer n1=10.1.0.1:7601 --peer n2=10.1.0.2:7601",
)
@click.option(
    "--data",
    required=True,
    type=LocalPath(exists=True, file_okay=False),
    help="The copied data directory of one host or node.",
)
@click.option("--as", "name", required=True, metavar="NAME", help="The new cluster's name: the same for all copies.")
@click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="NODE=HOST:PORT",
    help="Peer address of the copy of NODE, if it differs from the original's. The same for all copies. "
    "For a host, give that of its first worker.",
)
@yes_option
@json_option
def detach_command(data: Path, name: str, peers: tuple[str, ...], yes: bool, as_json: bool) -> None:
    """Turn the copy of a host or node into part of a separate cluster.

    Copies of all nodes of a cluster cannot run beside it: they have its identity, and are refused. Run this once for
    each copy, with the same --as and --peer, before you start any of them. They keep the data, the password and the
    names of the nodes, and get an id and a secret of their own.

    Never run it on the data directory of a node that should stay in its cluster.
    """
    check_can_confirm(yes, as_json)
    addresses = _parse_peer_addresses(peers)
    if not yes:
        confirm(f"Is {data} a copy, and will the original cluster never need it?")
    from quorate.server.cluster.detaching import detach_host  # noqa: PLC0415 - `--help` loads no engine

    identities = detach_host(data, name, addresses)
    names = [identity.name for identity in identities]
    node = by_host(names, lambda member: (member, ""))[0][0]
    cluster_id = identities[0].cluster_id
    if as_json:
        click.echo(json.dumps({"node": node, "cluster_id": cluster_id, "data": str(data)}))
    else:
        show_message(f"{node} in {data} belongs to cluster {cluster_id} now")


def _parse_peer_addresses(peers: tuple[str, ...]) -> dict[str, str]:
    """Parse the NAME=HOST:PORT values of --peer. Raises `UsageError` or `CallerError`."""
    found: dict[str, str] = {}
    for peer in peers:
        node, separator, address = peer.partition("=")
        if not separator or node in found:
            raise click.UsageError(f"--peer must be NODE=HOST:PORT, once for each node; got {peer!r}")
        split_address(address)
        found[node] = address
    return found
