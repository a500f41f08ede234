"""`maxmemory`: the limit on all Redis databases together."""

import click

from quorate.base.byte_sizes import REDIS_UNITS, format_size, parse_size
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.options import yes_option
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.size_limits import losses_by_maxmemory
from quorate.cli.output.tables import show_document, show_message
from quorate.metadata.redis_settings import EVICT_NOW, POLICIES


@click.command("maxmemory", epilog="\b\nExample:\n  quorate maxmemory 20gb --policy allkeys-lru")
@click.argument("size", required=False)
@click.option("--policy", type=click.Choice(POLICIES), metavar="POLICY", help=f"What to evict: {', '.join(POLICIES)}.")
@yes_option
@node_options
def maxmemory_command(size: str | None, policy: str | None, yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Show or limit the size of all Redis databases together.

    SIZE limits one copy of the stored data, not RAM. It has Redis's units, and 0 removes the limit. Eviction takes
    the least recently used keys. To limit one bucket, use `quorate bucket set BUCKET max_size=SIZE`.

    If the data exceeds the limit, the command warns first, and asks or needs --yes. With an allkeys policy, a flush
    can be undone only in buckets that set their own `undo`.
    """
    wanted = {"maxmemory": size, "maxmemory-policy": policy}
    words = [word for name, value in wanted.items() if value is not None for word in (name, value)]
    with cluster.link() as link:
        if words:
            limit, rule = (value or link.command("CONFIG", "GET", name)[1].decode() for name, value in wanted.items())
            losses = list(losses_by_maxmemory(link, parse_size("maxmemory", limit, REDIS_UNITS), rule))
            warn_and_confirm(losses, yes, as_json)
            if losses or yes:
                words += [EVICT_NOW, "yes"]
            link.command("CONFIG", "SET", *words, write=True)
        found = [link.command("CONFIG", "GET", name)[1].decode() for name in wanted]
    text = f"maxmemory={format_size(int(found[0]), REDIS_UNITS)}\npolicy={found[1]}"
    show_document({"maxmemory": int(found[0]), "policy": found[1]}, as_json, lambda _: show_message(text))
