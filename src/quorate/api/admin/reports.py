"""Handlers that report on the cluster and its tables."""

from functools import partial

from quorate.api.admin.caller import Caller, serves
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.data.failures import NOT_SERVING
from quorate.data.fan_out import for_each
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.table import ENCRYPTION_SETTING
from quorate.dynamo.ring.transition import read_ring
from quorate.interface.calls.reports import (
    EchoedOptions,
    ListEchoedOptions,
    ShowHints,
    ShowOwners,
    ShowStatus,
    ShowTasks,
    TablesByOption,
)
from quorate.interface.reports.documents import (
    ClusterDocument,
    HintsDocument,
    RingDocument,
    TasksDocument,
    hints_document,
    tasks_document,
)


@serves(ShowHints)
async def _show_hints(call: ShowHints, caller: Caller) -> HintsDocument | Failure:
    status: ClusterDocument | Failure = await Wait(partial(caller.store.admin.call, ShowStatus()))
    return status if isinstance(status, Failure) else hints_document(status)


@serves(ShowTasks)
async def _show_tasks(call: ShowTasks, caller: Caller) -> TasksDocument | Failure:
    status: ClusterDocument | Failure = await Wait(partial(caller.store.admin.call, ShowStatus()))
    return status if isinstance(status, Failure) else tasks_document(status)


@serves(ShowOwners)
async def _show_owners(call: ShowOwners, caller: Caller) -> RingDocument:
    ring = read_ring(caller.store.ring())
    return RingDocument(ring.cluster_id, ring.version, ring.partitions, ring.members, ring.owners, ring.further)


@serves(ListEchoedOptions)
async def _list_echoed_options(call: ListEchoedOptions, caller: Caller) -> EchoedOptions | Failure:
    if not caller.store.serves:
        return NOT_SERVING
    catalog, has_history = Catalog(caller.store), bool(caller.store.admin.history.destination)
    # `Catalog.all` would wait for a majority even in a cluster without tables, and so delay `status` in an outage.
    tables = await for_each(caller.session, catalog.buckets(), partial(catalog.read, caller.session))
    live = [table for table in tables if table and not table.deleting]
    encrypted = [table.name for table in live if ENCRYPTION_SETTING in table.settings]
    return EchoedOptions(
        TablesByOption(encrypted, [table.name for table in live if table.echoes_recovery(has_history)])
    )
