"""The indexes and change feeds of a backup: create them in the cluster that it is loaded into, which builds them."""

from __future__ import annotations

import click

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable
from quorate.cli.connections.link import Link
from quorate.node.indexes.declarations import IndexTable


def restore_indexes(table: IndexTable, source: bytes, target: bytes, node: str, password: str | None) -> None:
    """If `source` is not empty, only the indexes of this bucket, for bucket `target`.

    DynamoDB's tables declare their indexes themselves, from their descriptions.
    """
    for bucket, indexes in table.items():
        for index in indexes if source in (b"", bucket) else ():
            if index.attributes:
                continue
            try:
                with Link(node, password) as link:
                    if index.is_feed:
                        link.command("KV.FEED", "ON", target or bucket)
                    else:
                        link.command("KV.INDEX", "CREATE", target or bucket, index.name, index.field, index.type)
            except CallerError as error:
                name = printable(target or bucket)
                click.echo(printable(f"bucket {name}: '{index.name}' was not created: {error}"), err=True)
