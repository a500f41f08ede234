"""Creates the indexes and change feeds of a backup in the target cluster, which then builds them."""

from __future__ import annotations

import click

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable
from quorate.cli.connections.link import Link
from quorate.node.indexes.declarations import IndexTable


def restore_indexes(table: IndexTable, source: bytes, target: bytes, node: str, password: str | None) -> None:
    """Create the indexes in `table`. If `source` is not empty, create only that bucket's indexes, on `target`.

    The indexes of DynamoDB tables are skipped, because tables declare them from their own descriptions.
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
