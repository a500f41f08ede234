"""Handlers for buckets and their indexes. They hide what the user may not read, and protect DynamoDB's tables."""

from functools import partial

from quorate.api.admin.caller import Caller, serves
from quorate.api.arguments import parse_cursor
from quorate.api.bucket_sizes import permitted_bucket_sizes
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.data.run_command import outcome_of
from quorate.data.tables import protection
from quorate.data.tables.catalog import Catalog
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.calls.buckets import (
    CountedBucket,
    CreateIndex,
    DeleteBucket,
    DisableFeed,
    DropIndex,
    EnableFeed,
    ListBuckets,
    ListIndexedFields,
    ListIndexes,
    ListSizes,
    ListUndos,
    PreviewRollback,
    RollBack,
    SetBucket,
    SetDefaults,
    ShowBucket,
    ShowDefaults,
    Sizes,
    Undos,
)
from quorate.interface.index_queries import IndexesDocument
from quorate.interface.reports.bucket_sizes import SizesRequest
from quorate.interface.reports.buckets import EpochIds, ShownProperties, show_properties
from quorate.interface.undo import RollbackPreview, list_loads, list_undos
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.rollback_choice import latest_undo
from quorate.values.indexes.declarations import Index, IndexChange, feed_change


@serves(ListBuckets)
async def _list_buckets(call: ListBuckets, caller: Caller) -> dict[str, ShownProperties]:
    found = caller.store.buckets()
    readable = filter(caller.session.account.reads, sorted(found))
    return {name.decode(errors="replace"): show_properties(found[name], found[name]) for name in readable}


@serves(ShowBucket, ShowDefaults)
async def _show_properties(call: ShowBucket | ShowDefaults, caller: Caller) -> ShownProperties:
    bucket = call.bucket if isinstance(call, ShowBucket) else DEFAULTS
    return show_properties(caller.store.bucket_properties(bucket), caller.store.bucket_properties(bucket, after=True))


@serves(SetBucket, SetDefaults)
async def _set_properties(call: SetBucket | SetDefaults, caller: Caller) -> ShownProperties | Failure:
    bucket = call.bucket if isinstance(call, SetBucket) else DEFAULTS
    await protection.check_properties(caller.session, bucket, call.changes)
    return await Wait[ShownProperties | Failure](partial(caller.store.admin.set_bucket, bucket, call.changes))


@serves(ListSizes)
async def _list_sizes(call: ListSizes, caller: Caller) -> Sizes | Failure:
    session, request = caller.session, SizesRequest(call.bucket, parse_cursor(call.cursor), call.limit, with_dead=True)
    page = await permitted_bucket_sizes(caller.store, session.account, request, session.is_abandoned)
    if isinstance(page, Failure):
        return page
    named = [(one.name.decode(errors="replace"), one) for one in page.buckets]
    buckets = [CountedBucket(name, one.keys, one.size_bytes) for name, one in named if one.keys]
    dead = {name: one.dead_bytes for name, one in named if one.dead_bytes}
    return Sizes(buckets, dead, page.cursor or None, page.complete)


@serves(DeleteBucket)
async def _delete_bucket(call: DeleteBucket, caller: Caller) -> EpochIds | Failure:
    await protection.check_deletion(caller.session, [call.bucket])
    by = Author("bucket delete", caller.session.account.name, caller.address)
    return await Wait[EpochIds | Failure](
        partial(caller.store.admin.delete_buckets, [call.bucket], if_live=call.epoch, force=call.force, by=by)
    )


@serves(RollBack)
async def _roll_back(call: RollBack, caller: Caller) -> EpochIds | Failure:
    store, version = caller.store, caller.store.ring().version
    await protection.check_rollback(caller.session, store, call.bucket, call.id)
    by = Author("rollback", caller.session.account.name, caller.address)
    result: EpochIds | Failure = await Wait(
        partial(store.admin.undo.roll_back, call.bucket, call.id, by, force=call.force)
    )
    if not isinstance(result, Failure):
        # The rollback has succeeded even if this fails: the next use of a table, or its upkeep, does the same.
        await outcome_of(caller.session, Catalog(store).revive_tables(caller.session, version))
    return result


@serves(ListUndos)
async def _list_undos(call: ListUndos, caller: Caller) -> Undos:
    versions, account = caller.store.admin.undo.versions(), caller.session.account
    return Undos(list_undos(versions, account), list_loads(versions, account))


@serves(PreviewRollback)
async def _preview_rollback(call: PreviewRollback, caller: Caller) -> RollbackPreview | Failure:
    undo = caller.store.admin.undo
    number = call.id or (latest_undo(undo.versions()) if call.latest else 0)
    if not call.bucket:  # Other commands name a bucket to learn what it keeps.
        await protection.check_rollback(caller.session, caller.store, call.bucket, number)
    return await Wait[RollbackPreview | Failure](partial(undo.preview, call.bucket, number))


@serves(ListIndexes)
async def _list_indexes(call: ListIndexes, caller: Caller) -> IndexesDocument | Failure:
    return await Wait[IndexesDocument | Failure](partial(caller.store.indexes.progress, call.bucket))


@serves(ListIndexedFields)
async def _list_indexed_fields(call: ListIndexedFields, caller: Caller) -> list[str]:
    return [index.field for index in caller.store.indexes.declared(call.bucket) if index.field]


@serves(CreateIndex, DropIndex, EnableFeed, DisableFeed)
async def _change_indexes(
    call: CreateIndex | DropIndex | EnableFeed | DisableFeed, caller: Caller
) -> IndexesDocument | Failure:
    match call:
        case CreateIndex():
            index = Index(call.index, call.field, call.type)
            index.check()
            change = IndexChange(call.bucket, create=[index])
        case DropIndex():
            change = IndexChange(call.bucket, drop=[call.index])
        case _:
            change = feed_change(call.bucket, isinstance(call, EnableFeed))
    return await Wait[IndexesDocument | Failure](partial(caller.store.indexes.change, change))
