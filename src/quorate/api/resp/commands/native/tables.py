"""KV.ECHOED, with which `quorate status` lists the DynamoDB tables that report options without having them."""

from __future__ import annotations

from functools import partial

from quorate.api.resp import replies
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.connection import RespConnection
from quorate.data.failures import NOT_SERVING, Failed
from quorate.data.fan_out import for_each
from quorate.data.rights import Need
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.table import ENCRYPTION_SETTING, Table


def kv_echoed(connection: RespConnection, arguments: list[bytes]) -> None:
    call = ClientCall(connection)
    reply = call.pending.unless_failed(lambda found: call.pending.fill(replies.json({"tables": found})))
    run_command(call, _tables_by_option(call, Catalog(connection.store)), reply)


async def _tables_by_option(session: Session, catalog: Catalog) -> dict[str, list[str]]:
    if not catalog.node.serves:
        raise Failed(NOT_SERVING)
    # `Catalog.all` would wait for a majority even in a cluster without tables, and so delay `status` in an outage.
    tables = await for_each(session, catalog.buckets(), partial(catalog.read, session))
    live: list[Table] = [table for table in tables if table and not table.deleting]
    return {
        "encryption": [table.name for table in live if ENCRYPTION_SETTING in table.settings],
        "point_in_time_recovery": [
            table.name for table in live if table.echoes_recovery(bool(catalog.node.admin.history.destination))
        ],
    }


COMMANDS = [
    Command("kv.echoed", kv_echoed, 1, 1, "Tables that only echo some options", ADMIN, group="kv", need=Need.ADMIN),
]
