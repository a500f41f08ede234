"""KV commands with which tools and clients inspect and manage the cluster, such as KV.STATUS, KV.RING and KV.BUCKET.

Documents are JSON in a bulk string, so that a new field breaks no client.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.api.arguments import Convert, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import ADMIN, CONNECTION, READ, Command, direct_command
from quorate.api.resp.commands.native.requester import Requester
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import INTEGER_MAX, NO_LIMIT, flag, parse_options, parse_time_limit
from quorate.api.resp.traits import by_subcommand
from quorate.base.databases import BUCKETS
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name
from quorate.data.rights import Need
from quorate.data.run_command import run_command
from quorate.data.tables import protection
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.store import Admin, RotationStep

_UNORDERED = b"UNORDERED"
_CLUSTER_OPTIONS: dict[bytes, Convert] = {_UNORDERED: flag, b"TIMEOUT": parse_time_limit}


def kv_where(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, key = connection.state.key(arguments[1])
    connection.store.admin.where(bucket, key, connection.pending_reply().tell)


def kv_status(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.store.admin.status(connection.pending_reply().tell)


def kv_staleness(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.STALENESS [bucket] estimates how soon reads see writes. Without a bucket, it uses the default quorums."""
    bucket = arguments[1] if len(arguments) == 2 else b""
    if len(arguments) == 2:
        check_bucket_name(bucket)
    connection.store.admin.staleness(bucket, connection.pending_reply().tell)


def kv_ring(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RING [version] returns the ring as JSON, or null if the client's version is current.

    The reply includes the default n, which clients cannot derive from the members. If they affect routing, it also
    includes all default bucket properties, and the `groups` of `conflicts=none` buckets, each with its leader first.
    """
    known = parse_integer(arguments[1], "the version", 0, INTEGER_MAX) if len(arguments) == 2 else -1
    ring = connection.store.ring()
    if ring.version <= known:
        connection.reply(replies.null(connection.state.resp3))
        return
    defaults = connection.store.bucket_properties(DEFAULTS)
    told = {**msgspec.structs.asdict(ring), "default_n": defaults.n}
    if groups := connection.server.topology.groups_by_leader():
        told["groups"] = groups
    pins = {name.decode(): connection.store.bucket_properties(name).pin for name in BUCKETS.values()}
    if separate := {name: pin for name, pin in pins.items() if pin not in (None, defaults.pin)}:
        told["database_pins"] = separate
    if ring.further or defaults.placement or defaults.uses_consensus:
        told["defaults"] = defaults
    connection.reply(replies.json(told))


def kv_cluster(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.CLUSTER [UNORDERED] [TIMEOUT ms@clock] returns the cluster's id.

    The Python clients send it on each new connection, to detect a wrong cluster and to send the node their clock
    reading. UNORDERED turns off the ordering of commands on the same key, for clients that share a connection among
    independent tasks.
    """
    options = parse_options(arguments, 1, _CLUSTER_OPTIONS)
    connection.flow.time_left(options.get(b"TIMEOUT", NO_LIMIT))
    if _UNORDERED in options:
        connection.set_unordered(True)
    connection.reply(replies.bulk(connection.store.ring().cluster_id.encode()))


def kv_buckets(connection: RespConnection, arguments: list[bytes]) -> None:
    may_read = connection.state.account.reads
    buckets = {name: found for name, found in connection.store.buckets().items() if may_read(name)}
    connection.reply(replies.json({bucket.decode(errors="replace"): buckets[bucket] for bucket in sorted(buckets)}))


def kv_bucket(connection: RespConnection, arguments: list[bytes]) -> None:
    """Show a bucket's properties, or change them: `KV.BUCKET carts n=3 conflicts=lww`."""
    check_bucket_name(arguments[1])
    _show_or_set_properties(connection, arguments[1], arguments[2:])


def kv_defaults(connection: RespConnection, arguments: list[bytes]) -> None:
    """Show or change the default properties of buckets: `KV.DEFAULTS n=3`."""
    _show_or_set_properties(connection, DEFAULTS, arguments[1:])


def _show_or_set_properties(connection: RespConnection, bucket: bytes, arguments: list[bytes]) -> None:
    store = connection.store
    if not arguments:
        after = store.bucket_properties(bucket, after=True)
        connection.reply(replies.json(store.bucket_properties(bucket).with_pending_change(after)))
        return
    changes: dict[str, str] = {}
    for argument in arguments:
        name, equals, value = argument.decode(errors="replace").partition("=")
        if not equals:
            raise CallerError(f"expected property=value, such as n=3; got '{name[:32]}'")
        if name in changes:
            raise CallerError(f"property '{name[:32]}' is given twice")
        changes[name] = value
    call = ClientCall(connection)
    change = call.pending.unless_failed(lambda _: store.admin.set_bucket(bucket, changes, call.pending.tell))
    run_command(call, protection.check_properties(call, bucket, changes), change)


def kv_repair(connection: Requester, arguments: list[bytes]) -> None:
    """KV.REPAIR START [bucket] begins a pass of anti-entropy on this node, and KV.REPAIR STATUS shows its progress."""
    action = arguments[1].upper()
    bucket = arguments[2] if len(arguments) == 3 else b""
    if action not in (b"START", b"STATUS") or (action == b"STATUS" and bucket):
        raise CallerError("KV.REPAIR takes START, or START and a bucket, or STATUS")
    if len(arguments) == 3:
        check_bucket_name(bucket)
    if action == b"START":
        connection.server.store.admin.repair(bucket, connection.pending_reply().tell)
    else:
        connection.server.store.admin.repair_status(connection.pending_reply().tell)


def kv_level(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.LEVEL SHOW | RAISE shows or raises the cluster's feature level."""
    action = arguments[1].upper()
    if action == b"SHOW":
        connection.store.admin.feature_level(connection.pending_reply().tell)
    elif action == b"RAISE":
        connection.store.admin.raise_feature_level(connection.pending_reply().tell)
    else:
        raise CallerError("KV.LEVEL takes SHOW or RAISE")


_SECRET_ROTATION_STEPS: Final[dict[tuple[bytes, ...], RotationStep]] = {
    (b"STATUS",): "status",
    (b"BEGIN",): "begin",
    (b"FINISH",): "finish",
    (b"FINISH", b"NOW"): "finish now",
}


def kv_secret(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.SECRET STATUS | BEGIN | FINISH [NOW] rotates the cluster's secret in steps. No reply contains a secret."""
    step = _SECRET_ROTATION_STEPS.get(tuple(argument.upper() for argument in arguments[1:]))
    if step is None:
        raise CallerError("KV.SECRET takes STATUS, BEGIN, or FINISH [NOW]")
    connection.store.admin.rotate_secret(step, connection.pending_reply().tell)


COMPACT_STATUS_DELAY_MS: Final = 200.0
"""During a compaction, KV.COMPACT STATUS delays its reply by this long, so that clients can poll in a loop."""


def kv_compact(connection: Requester, arguments: list[bytes]) -> None:
    """KV.COMPACT START | STATUS. START begins a compaction of this node's store, and both return its progress."""
    action = arguments[1].upper()
    compactions = connection.server.process.compactions
    if action not in (b"START", b"STATUS"):
        raise CallerError("KV.COMPACT takes START or STATUS")
    if compactions is None:  # A store in memory has nothing to compact.
        connection.pending_reply().tell(Admin({"state": "done", "bytes_before": 0, "bytes": 0}))
        return
    if action == b"START":
        compactions.request()
    tell = connection.pending_reply().tell
    progress = compactions.progress
    if action == b"STATUS" and progress()["state"] == "compacting":
        connection.server.scheduler.call_later(COMPACT_STATUS_DELAY_MS, lambda: tell(Admin(progress())))
    else:
        tell(Admin(progress()))


COMMANDS = [
    direct_command("kv.where", kv_where, 2, 2, "Show a key's replicas and what each holds", READ, "kv"),
    Command("kv.status", kv_status, 1, 1, "The cluster as this node sees it", ADMIN, group="kv", need=Need.ADMIN),
    Command(
        "kv.staleness",
        kv_staleness,
        1,
        2,
        "How soon reads see writes, by this node's measurements",
        ADMIN,
        group="kv",
        need=Need.ADMIN,
    ),
    Command(
        "kv.ring",
        kv_ring,
        1,
        2,
        "The ring, if it is newer than the given version",
        ADMIN,
        group="kv",
        need=Need.NOTHING,
    ),
    Command(
        "kv.cluster",
        kv_cluster,
        1,
        4,
        "The id of the cluster that this node belongs to",
        CONNECTION,
        group="kv",
        need=Need.NOTHING,
    ),
    Command(
        "kv.repair",
        kv_repair,
        2,
        3,
        "One pass of anti-entropy on this node, and its progress",
        ADMIN,
        group="kv",
        need=by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    ),
    Command("kv.buckets", kv_buckets, 1, 1, "Buckets whose properties were set", ADMIN, group="kv", need=Need.NOTHING),
    Command(
        "kv.bucket",
        kv_bucket,
        2,
        66,
        "Show or change a bucket's properties",
        ADMIN,
        group="kv",
        keeps_place=True,
        need=lambda arguments: arguments[1] if len(arguments) == 2 else Need.ACTION,
    ),
    Command(
        "kv.defaults",
        kv_defaults,
        1,
        66,
        "Show or change the default bucket properties",
        ADMIN,
        group="kv",
        need=lambda arguments: Need.NOTHING if len(arguments) == 1 else Need.ACTION,
    ),
    Command(
        "kv.level",
        kv_level,
        2,
        2,
        "Show or raise the cluster's feature level",
        ADMIN,
        group="kv",
        need=by_subcommand({b"SHOW": Need.ADMIN}, Need.ACTION),
    ),
    Command(
        "kv.secret",
        kv_secret,
        2,
        3,
        "Change the cluster secret step by step",
        ADMIN,
        group="kv",
        need=by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    ),
    Command(
        "kv.compact",
        kv_compact,
        2,
        2,
        "Free this node's unused disk space, and show progress",
        ADMIN,
        group="kv",
        need=by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    ),
]
