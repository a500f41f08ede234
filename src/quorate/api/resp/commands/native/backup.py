"""KV.BACKUP and KV.RESTORE, which `quorate backup`, `restore` and `bucket load` send to each node.

KV.BACKUP writes to any folder that the node's process may write, so only admins can run it.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.api.arguments import content_type, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.commands.native.requester import Requester
from quorate.api.resp.commands.native.restored_keys import KEY_SUBCOMMANDS, run_key_subcommand
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.traits import by_subcommand
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name, check_key, split_name, stored_bucket
from quorate.base.limits import RESTORE_BATCH_RECORDS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.data.fan_out import for_each
from quorate.data.rights import Need
from quorate.data.run_command import run_command
from quorate.data.typed.typed_values import is_typed
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.interface.backups.backups import KEPT_BACKUPS_MAX, PAUSE_STAGES, Backups
from quorate.interface.backups.loaded_rows import (
    CHECKED_ROWS_DECODER,
    LOAD_REQUESTS_MAX,
    LOADED_ROWS_DECODER,
    CheckedRow,
    RowEncoder,
    decode_rows,
)
from quorate.interface.merged_backups import Source
from quorate.interface.store import Admin

PATH_BYTES_MAX: Final = 4_096
BACKUP_ID_BYTES: Final = 16
KEY_ID_BYTES: Final = 16
WRITE_HOLD_MAX_MS: Final = 60_000
_BACKUP_USAGE: Final = "KV.BACKUP takes START folder id [FULL], STATUS, DONE id, or PRUNE folder keep [id]"


def kv_backup(connection: Requester, arguments: list[bytes]) -> None:
    """KV.BACKUP START folder id [FULL] [REGION] [KEY wrapped] | PUBLICKEY | STATUS | DONE id | PAUSE stage | PRUNE
    folder keep [id] | ENCRYPTED folder | WINDOW | SHIP | HISTORY OFF | HISTORY ON folder [key-id wrapped]"""
    backups = _require_backups(connection)
    match [arguments[1].upper(), *arguments[2:]]:
        case [b"STATUS"]:
            backups.status(connection.pending_reply().tell)
        case [b"PUBLICKEY"]:
            public_key = backups.public_key()
            connection.pending_reply().tell(Admin({"public_key": public_key.hex()}))
        case [b"START", folder, name, *options]:
            _start_backup(connection, _parse_folder_path(folder), _parse_backup_id(name), options)
        case [b"ENCRYPTED", folder]:
            backups.check_encrypted(_parse_folder_path(folder), connection.pending_reply().tell)
        case [b"WINDOW" | b"SHIP" as word]:
            backups.show_history(word == b"SHIP", connection.pending_reply().tell)
        case [b"HISTORY", *words]:
            _history(connection, words)
        case [b"DONE", name]:
            backups.record(_parse_backup_id(name), connection.pending_reply().tell)
        case [b"PAUSE", stage] if stage.upper().decode("latin-1") in PAUSE_STAGES:
            backups.pause(stage.upper().decode(), connection.pending_reply().tell)
        case [b"PRUNE", folder, keep, *good] if len(good) <= 1:
            count = parse_integer(keep, "the number of backups to keep", 1, KEPT_BACKUPS_MAX)
            good_id = _parse_backup_id(good[0]) if good else None
            backups.prune(_parse_folder_path(folder), count, good_id, connection.pending_reply().tell)
        case _:
            raise CallerError(_BACKUP_USAGE)


def _start_backup(connection: Requester, folder: str, backup_id: str, options: list[bytes]) -> None:
    words = [one.upper() for one in options]
    wrapped_key = None
    if words[-2:-1] == [b"KEY"]:
        wrapped_key = _parse_digits(words[-1])
        del words[-2:]
    if not set(words) <= {b"FULL", b"REGION"}:
        raise CallerError(_BACKUP_USAGE)
    _require_backups(connection).start(
        folder, backup_id, b"FULL" in words, b"REGION" in words, wrapped_key, connection.pending_reply().tell
    )


def _parse_digits(word: bytes) -> bytes:
    try:
        return bytes.fromhex(word.decode())
    except ValueError:
        raise CallerError("KEY takes hexadecimal digits. Use `quorate backup --key-file`") from None


def _history(connection: Requester, words: list[bytes]) -> None:
    backups = _require_backups(connection)
    match [*[word.upper() for word in words[:1]], *words[1:]]:
        case [b"OFF"]:
            backups.stop_history(connection.pending_reply().tell)
        case [b"ON", folder]:
            backups.start_history(_parse_folder_path(folder), "", None, connection.pending_reply().tell)
        case [b"ON", folder, key_id, wrapped] if len(key_id) == KEY_ID_BYTES:
            key = (_parse_digits(key_id).hex(), _parse_digits(wrapped))
            backups.start_history(_parse_folder_path(folder), *key, connection.pending_reply().tell)
        case _:
            raise CallerError("KV.BACKUP HISTORY takes OFF, or ON folder. Use `quorate backup --history`")


def kv_restore(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RESTORE BEGIN epoch [bucket] starts a restore, and RECORDS name record … sends its batches.

    STAGED id works like RECORDS, but writes to a staged bucket epoch (new contents that clients cannot see yet). MERGE
    source works like RECORDS, for buckets that may already hold keys. HOLD milliseconds [bucket] makes this node refuse
    clients' writes for that long. PROGRESS id done total lists the restore among this node's jobs. `quorate bucket
    load` uses ROWS and CHECK. `restored_keys` has the subcommands for single keys.
    """
    action = arguments[1].upper()
    rest = arguments[2:]
    staged = 0
    source = None
    if action == b"MERGE":
        action, rest, source = b"RECORDS", rest[1:], _parse_merge_source(rest[0])
    if action == b"STAGED":
        action, rest, staged = b"RECORDS", rest[1:], parse_integer(rest[0], "the id", 1, COUNT_MAX)
    if action in (b"BEGIN", b"HOLD") and len(rest) in (1, 2):
        bucket = rest[1] if len(rest) == 2 else b""
        if len(rest) == 2:
            check_bucket_name(bucket)
        if action == b"HOLD":
            duration_ms = parse_integer(rest[0], "the duration", 0, WRITE_HOLD_MAX_MS)
            connection.store.admin.hold_writes(bucket, duration_ms, connection.pending_reply().tell)
            return
        epoch = parse_integer(rest[0], "the epoch", 0, EPOCH_MASK)
        connection.store.admin.begin_restore(bucket, epoch, connection.pending_reply().tell)
    elif action == b"PROGRESS" and len(rest) == 3:
        backup_id = _parse_backup_id(rest[0])
        done, total = (parse_integer(one, "a number of records", 0, COUNT_MAX) for one in rest[1:])
        connection.store.admin.note_restore_progress(backup_id, done, total or None, connection.pending_reply().tell)
    elif action in KEY_SUBCOMMANDS:
        call = ClientCall(connection)
        run_command(call, run_key_subcommand(call, arguments), call.reply)
    elif action == b"ROWS" and len(rest) == 5:
        _store_rows(connection, arguments)
    elif action == b"CHECK" and len(rest) == 3:
        _check_rows(connection, arguments)
    elif action == b"RECORDS" and rest and len(rest) % 2 == 0 and len(rest) <= 2 * RESTORE_BATCH_RECORDS_MAX:
        records = [(*split_name(name), body) for name, body in zip(rest[::2], rest[1::2], strict=True)]
        records = [(stored_bucket(bucket, staged), key, body) for bucket, key, body in records]
        connection.store.notifications.doubt()
        connection.store.admin.restore(records, connection.pending_reply().tell, source)
    else:
        raise CallerError(
            "KV.RESTORE takes BEGIN epoch [bucket], HOLD milliseconds [bucket], or RECORDS and up to "
            f"{RESTORE_BATCH_RECORDS_MAX} pairs of a key's name and its record"
        )


def _parse_merge_source(word: bytes) -> Source:
    try:
        return Source(word.upper())
    except ValueError:
        raise CallerError("KV.RESTORE MERGE takes WRITABLE, REGISTERS or OWN-REGISTERS, and then records") from None


def _require_backups(connection: Requester) -> Backups:
    if connection.server.process.backups is None:
        raise CallerError("this node keeps its data in memory, so it has no files to back up; use `quorate export`")
    return connection.server.process.backups


def _parse_folder_path(folder: bytes) -> str:
    if not 1 <= len(folder) <= PATH_BYTES_MAX or b"\0" in folder:
        raise CallerError(f"the folder's path must have 1 to {PATH_BYTES_MAX} bytes")
    return folder.decode(errors="surrogateescape")


def _parse_backup_id(name: bytes) -> str:
    """Check that a backup id is alphanumeric and has the right length. The code that writes the backup's files checks
    its exact format."""
    if len(name) != BACKUP_ID_BYTES or not name.isalnum():
        raise CallerError("invalid backup id. An id is the backup's start time, such as 20261223T161500Z")
    return name.decode()


def _store_rows(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RESTORE ROWS bucket id load request rows stores a block of rows for `quorate bucket load`."""
    store = connection.store
    server = connection.server
    bucket = _parse_staged_bucket(arguments)
    load = parse_integer(arguments[4], "the load", 0, EPOCH_MASK)
    request = parse_integer(arguments[5], "request", 1, LOAD_REQUESTS_MAX)
    members = store.ring().members
    is_whole = all(store.reachable(one.number) and one.region == members[0].region for one in members)
    if not is_whole:
        raise CallerError("a bulk load needs a single region, with all members up; use KV.PUT")
    rows = decode_rows(LOADED_ROWS_DECODER, arguments[6])
    types = {one: content_type(one) for one in dict.fromkeys([row[2] for row in rows])}
    if any(map(is_typed, types.values())):
        raise CallerError("a bulk load cannot store collections; use KV.PUT")
    encoder = RowEncoder(load, request, 1000 * store.bucket_properties(arguments[2]).ttl, server.clock.wall_ms())
    records = []
    for key, value, kind, expires_ms in rows:
        check_key(key)
        server.database.check_value(value)
        records.append((bucket, key, encoder.record(value, types[kind], expires_ms)))
    pending = connection.pending_reply()

    def on_result(result: Admin | Failure) -> None:
        # Report the outcome as unknown: some replicas may have stored the records, so a retry needs a new request
        # number.
        is_partial = isinstance(result, Failure) and result.kind == "unavailable"
        pending.tell(replace(result, kind="unknown") if is_partial else result)

    store.admin.restore(records, on_result)


def _check_rows(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RESTORE CHECK bucket id rows returns the positions of the rows whose keys do not hold the expected value."""
    bucket = _parse_staged_bucket(arguments)
    rows = decode_rows(CHECKED_ROWS_DECODER, arguments[4])
    for key, _ in rows:
        check_key(key)
    call = ClientCall(connection)

    async def is_stored(row: CheckedRow) -> bool:
        found = await call.get((bucket, row[0]))
        return any(xxh3_64_intdigest(sibling.value) == row[1] for sibling in found.siblings)

    async def check() -> bytes:
        stored = await for_each(call, rows, is_stored)
        return replies.json({"differing": [place for place, key_exists in enumerate(stored) if not key_exists]})

    run_command(call, check(), call.reply)


def _parse_staged_bucket(arguments: list[bytes]) -> bytes:
    check_bucket_name(arguments[2])
    return stored_bucket(arguments[2], parse_integer(arguments[3], "the id", 1, COUNT_MAX))


COMMANDS = [
    Command(
        "kv.backup",
        kv_backup,
        2,
        8,
        "Write this node's part of a backup, and show its progress",
        ADMIN,
        group="kv",
        need=by_subcommand(dict.fromkeys((b"STATUS", b"PUBLICKEY", b"WINDOW", b"SHIP"), Need.ADMIN), Need.ACTION),
    ),
    Command(
        "kv.restore",
        kv_restore,
        3,
        3 + 2 * RESTORE_BATCH_RECORDS_MAX,
        "Merge records of a backup into the cluster",
        ADMIN,
        group="kv",
        need=by_subcommand(
            dict.fromkeys((b"STAGED", b"RECORDS", b"ROWS", b"CHECK", b"PROGRESS", b"LIST", b"TIMES"), Need.ADMIN),
            Need.ACTION,
        ),
    ),
]
