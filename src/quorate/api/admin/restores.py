"""Handlers that store a backup's records or a load's rows, and restore single keys (`data.types.restored_keys`)."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.api.admin.caller import Caller, serves
from quorate.api.arguments import content_type, parse_cursor
from quorate.api.write_log import Result, Write, Writer
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import check_key, split_name, stored_bucket
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.base.steps import Wait
from quorate.data.fan_out import for_each
from quorate.data.session import Operation
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.restored_items import delete_item, restore_item
from quorate.data.tables.table import Table
from quorate.data.typed.key_states import read_state
from quorate.data.typed.typed_values import is_typed
from quorate.data.types.restored_keys import delete_key, restore_key
from quorate.interface.backups.loaded_rows import (
    CHECKED_ROWS_DECODER,
    LOADED_ROWS_DECODER,
    CheckedRow,
    RowEncoder,
    decode_rows,
)
from quorate.interface.calls.restores import (
    CheckedRows,
    CheckRows,
    CopyKeys,
    DeleteKeys,
    ListTimes,
    LoadRows,
    MergeRecords,
    ReadStates,
    ReadTimes,
    RestoredKeys,
    StageRecords,
)
from quorate.interface.client_tools import Tool
from quorate.interface.store import KeysRequest, Store
from quorate.metadata.restores import RESTORE_ENDED_ERROR, restores_into
from quorate.metadata.table_names import BUCKET_PREFIX


@serves(MergeRecords, StageRecords)
async def _restore_records(call: MergeRecords | StageRecords, caller: Caller) -> RestoredKeys | Failure:
    staged = call.id if isinstance(call, StageRecords) else 0
    source = call.source if isinstance(call, MergeRecords) else None
    named = [(*split_name(name), body) for name, body in call.records]
    if source is not None and not _is_merging(caller.store, {bucket for bucket, _, _ in named}):
        raise CallerError(RESTORE_ENDED_ERROR)
    records = [(stored_bucket(bucket, staged), key, body) for bucket, key, body in named]
    caller.store.notifications.doubt()
    return await Wait[RestoredKeys | Failure](partial(caller.store.admin.restore, records, source=source))


def _is_merging(store: Store, buckets: set[bytes]) -> bool:
    """False if the merge into `buckets` has ended. Below `LEVEL_0_18`, the ring does not list merges."""
    restores = restores_into(store.admin.undo.versions().epochs, buckets)
    return store.level() < LEVEL_0_18 or any(one.mode == "merge" for one in restores.values())


@serves(LoadRows)
async def _load_rows(call: LoadRows, caller: Caller) -> RestoredKeys | Failure:
    store, database = caller.store, caller.session.database
    members = store.ring().members
    if not all(store.reachable(one.number) and one.region == members[0].region for one in members):
        raise CallerError("a bulk load needs a single region, with all members up; use KV.PUT")
    rows = decode_rows(LOADED_ROWS_DECODER, call.rows)
    types = {one: content_type(one) for one in dict.fromkeys([row[2] for row in rows])}
    if any(map(is_typed, types.values())):
        raise CallerError("a bulk load cannot store collections; use KV.PUT")
    ttl_ms = 1000 * store.bucket_properties(call.bucket).ttl
    encoder = RowEncoder(call.load, call.request, ttl_ms, database.clock.wall_ms())
    bucket, records = stored_bucket(call.bucket, call.id), []
    for key, value, kind, expires_ms in rows:
        check_key(key)
        database.check_value(value)
        records.append((bucket, key, encoder.record(value, types[kind], expires_ms)))
    result: RestoredKeys | Failure = await Wait(partial(store.admin.restore, records))
    # Some replicas may have stored the records, so a retry needs a new request number.
    return replace(result, kind="unknown") if isinstance(result, Failure) and result.kind == "unavailable" else result


@serves(CheckRows)
async def _check_rows(call: CheckRows, caller: Caller) -> CheckedRows:
    bucket, rows = stored_bucket(call.bucket, call.id), decode_rows(CHECKED_ROWS_DECODER, call.rows)
    for key, _ in rows:
        check_key(key)

    async def is_stored(row: CheckedRow) -> bool:
        found = await caller.session.get((bucket, row[0]))
        return any(xxh3_64_intdigest(sibling.value) == row[1] for sibling in found.siblings)

    stored = await for_each(caller.session, rows, is_stored)
    return CheckedRows([place for place, is_there in enumerate(stored) if not is_there])


@serves(ListTimes)
async def _list_times(call: ListTimes, caller: Caller) -> tuple[bytes, list[tuple[bytes, int, int]]]:
    request = KeysRequest(call.bucket, call.prefix, LIST_PAGE_KEYS_MAX, parse_cursor(call.cursor), values=True)
    page = await caller.session.keys(request)
    found = zip(page.keys, page.results, strict=True)
    return page.cursor.encode(), [(key, one.context.time, one.own_expiry_ms) for key, one in found]


@serves(ReadTimes)
async def _read_times(call: ReadTimes, caller: Caller) -> list[tuple[int, int]]:
    async def read_time(key: bytes) -> tuple[int, int]:
        found = await caller.session.get_before_write((call.bucket, key))
        return int(found.found), found.context.time

    return await for_each(caller.session, call.keys, read_time)


@serves(ReadStates)
async def _read_states(call: ReadStates, caller: Caller) -> list[tuple[int, int, bytes]]:
    states = await for_each(caller.session, call.keys, lambda key: read_state(caller.session, (call.bucket, key)))
    return [(one.time, one.own_expiry_ms, one.digest) for one in states]


async def _find_table(caller: Caller, catalog: Catalog, bucket: bytes) -> Table | None:
    if not bucket.startswith(BUCKET_PREFIX):
        return None
    return await catalog.find(caller.session, bucket.removeprefix(BUCKET_PREFIX).decode(errors="replace"))


@serves(CopyKeys)
async def _copy_keys(call: CopyKeys, caller: Caller) -> list[bytes]:
    catalog = Catalog(caller.store)
    table = await _find_table(caller, catalog, call.bucket)

    async def restore(timed_key: tuple[bytes, int | None]) -> bytes:
        key, time = timed_key
        staged = stored_bucket(call.bucket, call.id), key
        if table is not None and table.stream is not None and key.startswith(table.item_prefix):
            return (await restore_item(caller.session, catalog, table, staged, time)).encode()
        return (await restore_key(caller.session, staged, (call.bucket, key), time)).encode()

    return await _change_each(caller, "KV.RESTORE COPY", call, restore)


@serves(DeleteKeys)
async def _delete_keys(call: DeleteKeys, caller: Caller) -> list[bytes]:
    session, catalog = caller.session, Catalog(caller.store)
    table = await _find_table(caller, catalog, call.bucket)

    async def delete(timed_key: tuple[bytes, int | None]) -> bytes:
        key, time = timed_key
        if table is not None and key.startswith(table.item_prefix):
            return (await delete_item(session, catalog, table, key, time)).encode()
        return (await delete_key(session, (call.bucket, key), time)).encode()

    return await _change_each(caller, "KV.RESTORE DELETE", call, delete)


async def _change_each(
    caller: Caller,
    command: str,
    call: CopyKeys | DeleteKeys,
    change: Callable[[tuple[bytes, int | None]], Operation[bytes]],
) -> list[bytes]:
    """Return the outcome of each key, and write it to the audit log."""
    writer = Writer(caller.session.account, caller.address, Tool.BULK)

    async def change_and_log(timed_key: tuple[bytes, int | None]) -> bytes:
        result = Result.UNKNOWN
        try:
            outcome = await change(timed_key)
            result = Result.OK if outcome in (b"restored", b"deleted") else Result.UNCHANGED
            return outcome
        finally:
            caller.logins.audit.writes.log(writer, [Write(command, (call.bucket, timed_key[0]), result)])

    return await for_each(caller.session, call.keys_and_times, change_and_log)
