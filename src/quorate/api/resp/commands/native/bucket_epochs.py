"""KV.SIZES, KV.DROP, KV.SWAP and KV.UNDO, with which `quorate bucket` lists, deletes and replaces buckets."""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from quorate.api.arguments import Convert, integer_option, parse_cursor, parse_integer
from quorate.api.bucket_sizes import permitted_bucket_sizes
from quorate.api.resp import replies
from quorate.api.resp.abandoned_reads import is_abandoned_read
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import parse_options
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name
from quorate.base.ranges import COUNT_MAX
from quorate.data.rights import Need
from quorate.data.run_command import run_command
from quorate.data.tables import protection
from quorate.data.tables.catalog import Catalog
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX, SizesPage, SizesRequest
from quorate.interface.store import Admin, BucketEpochStep
from quorate.interface.undo import list_loads, list_undos
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.rollback_choice import latest_undo

_SWAPPED_BUCKETS_MAX: Final = 1_000
_SWAP_STEPS: Final[dict[tuple[bytes, int], BucketEpochStep]] = {
    (b"STAGE", 3): "stage",
    (b"CANCEL", 4): "cancel",
    (b"ROLLBACK", 3): "rollback",
    (b"ROLLBACK", 4): "rollback",
    (b"PRUNE", 3): "prune",
}
"""Maps the subcommand and argument count of a KV.SWAP to the step of the bucket swap that it requests."""
_SIZES_OPTIONS: Final[dict[bytes, Convert]] = {
    b"BUCKET": bytes,
    b"CURSOR": parse_cursor,
    b"LIMIT": integer_option("LIMIT", 1, BUCKETS_PER_PAGE_MAX),
}


def kv_sizes(connection: RespConnection, arguments: list[bytes]) -> None:
    """`KV.SIZES [BUCKET name] [CURSOR cursor] [LIMIT count]`"""
    options = parse_options(arguments, 1, _SIZES_OPTIONS)
    if b"BUCKET" in options:
        check_bucket_name(options[b"BUCKET"])
    limit = options.get(b"LIMIT", BUCKETS_PER_PAGE_MAX)
    request = SizesRequest(options.get(b"BUCKET", b""), options.get(b"CURSOR", ""), limit, with_dead=True)
    pending = connection.pending_reply()

    def on_page(page: SizesPage) -> None:
        buckets = [
            {"bucket": one.name.decode(errors="replace"), "keys": one.keys, "bytes": one.size_bytes}
            for one in page.buckets
            if one.keys
        ]
        dead = {one.name.decode(errors="replace"): one.dead_bytes for one in page.buckets if one.dead_bytes}
        document = {"buckets": buckets, "dead_bytes": dead, "cursor": page.cursor or None, "complete": page.complete}
        pending.fill(replies.json(document))

    has_left = partial(is_abandoned_read, connection, pending)
    permitted_bucket_sizes(
        connection.store, connection.state.account, request, has_left, pending.unless_failed(on_page)
    )


def kv_drop(connection: RespConnection, arguments: list[bytes]) -> None:
    """`KV.DROP bucket [FORCE]`"""
    check_bucket_name(arguments[1])
    arguments, force = _split_force_option(arguments, 2)
    if len(arguments) > 2:
        raise CallerError("KV.DROP takes a bucket, and optionally FORCE")
    call = ClientCall(connection)
    buckets = [arguments[1]]
    store = connection.store
    by = Author("bucket delete", call.account.name, connection.state.address)
    delete = call.pending.unless_failed(
        lambda _: store.admin.delete_buckets(buckets, call.pending.tell, force=force, by=by)
    )
    run_command(call, protection.check_deletion(call, buckets), delete)


def kv_swap(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.SWAP STAGE | ROLLBACK | PRUNE bucket [FORCE], or KV.SWAP COMMIT | CANCEL bucket id [FORCE]

    An empty name stands for all buckets. ROLLBACK also takes an id from KV.UNDO. COMMIT takes further pairs of a
    bucket and an id, and swaps all or none.
    """
    arguments, force = _split_force_option(arguments, 3)
    if arguments[1].upper() == b"COMMIT" and len(arguments) % 2 == 0:
        ids = [parse_integer(word, "the id", 1, COUNT_MAX) for word in arguments[3::2]]
        staged = dict(zip(arguments[2::2], ids, strict=True))
        if len(staged) < len(ids):
            raise CallerError("KV.SWAP COMMIT takes each bucket only once")
        connection.store.admin.swap_buckets(staged, connection.pending_reply().tell, force)
        return
    step = _SWAP_STEPS.get((arguments[1].upper(), len(arguments)))
    if step is None:
        raise CallerError("expected KV.SWAP STAGE|ROLLBACK|PRUNE <bucket>, or KV.SWAP COMMIT|CANCEL <bucket> <id>")
    number = parse_integer(arguments[3], "the id", 1, COUNT_MAX) if len(arguments) == 4 else 0
    if step == "rollback":
        _roll_back(connection, arguments[2], number, force)
    else:
        connection.store.admin.change_bucket_epoch(arguments[2], step, number, connection.pending_reply().tell, force)


def _roll_back(connection: RespConnection, bucket: bytes, undo_id: int, force: bool) -> None:
    call = ClientCall(connection)
    store = connection.store
    version = store.ring().version

    def on_decided(result: Admin) -> None:
        # The rollback has succeeded even if this fails: the next use of a table, or its upkeep, does the same.
        run_command(call, Catalog(store).revive_tables(call, version), lambda _: call.pending.tell(result))

    by = Author("rollback", call.account.name, connection.state.address)
    roll_back = call.pending.unless_failed(
        lambda _: store.admin.undo.roll_back(bucket, undo_id, by, call.pending.unless_failed(on_decided), force)
    )
    run_command(call, protection.check_rollback(call, store, bucket, undo_id), roll_back)


def kv_undo(connection: RespConnection, arguments: list[bytes]) -> None:
    """`KV.UNDO [bucket [id | LATEST]]` lists what can be undone, or previews a rollback."""
    undo = connection.store.admin.undo
    if len(arguments) == 1:
        found = list_undos(undo.versions(), connection.state.account)
        loads = list_loads(undo.versions(), connection.state.account)
        connection.pending_reply().fill(replies.json({"undo": msgspec.to_builtins(found), "loads": loads}))
        return
    if arguments[1]:
        check_bucket_name(arguments[1])
    number = 0
    if len(arguments) == 3:
        is_latest = arguments[2].upper() == b"LATEST"
        number = latest_undo(undo.versions()) if is_latest else parse_integer(arguments[2], "the id", 1, COUNT_MAX)
    call = ClientCall(connection)
    show = call.pending.unless_failed(lambda one: call.pending.fill(replies.json(msgspec.to_builtins(one))))
    preview = call.pending.unless_failed(lambda _: undo.preview(arguments[1], number, show))
    if arguments[1]:  # Other commands use this form to learn what a bucket keeps.
        preview(None)
    else:
        run_command(call, protection.check_rollback(call, connection.store, arguments[1], number), preview)


def _split_force_option(arguments: list[bytes], required: int) -> tuple[list[bytes], bool]:
    force = len(arguments) > required and arguments[-1].upper() == b"FORCE"
    return arguments[:-1] if force else arguments, force


COMMANDS = [
    Command(
        "kv.sizes",
        kv_sizes,
        1,
        7,
        "A page of the buckets that hold keys, with their sizes",
        ADMIN,
        group="kv",
        need=Need.NOTHING,
    ),
    Command(
        "kv.drop", kv_drop, 2, 3, "Delete all keys of a bucket", ADMIN, group="kv", keeps_place=True, need=Need.ACTION
    ),
    Command(
        "kv.undo",
        kv_undo,
        1,
        3,
        "List what a rollback can undo",
        ADMIN,
        group="kv",
        need=lambda arguments: Need.NOTHING if len(arguments) == 1 else Need.ADMIN,
    ),
    Command(
        "kv.swap",
        kv_swap,
        3,
        3 + 2 * _SWAPPED_BUCKETS_MAX,
        "Stage, swap in or roll back a bucket epoch",
        ADMIN,
        group="kv",
        keeps_place=True,
        need=Need.ACTION,
    ),
]
