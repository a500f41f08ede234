"""The commands with which clients find out where they are: KV.CLUSTER, the handler of KV.RING, and ACL WHOAMI."""

from functools import partial

from msgspec import UNSET
from msgspec.structs import asdict

from quorate.api.admin.caller import Caller, serves
from quorate.api.arguments import Convert
from quorate.api.resp import replies
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import CONNECTION, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import NO_LIMIT, flag, parse_options, parse_time_limit
from quorate.api.resp.peers.topology import Topology
from quorate.base.databases import BUCKETS
from quorate.base.errors import CallerError
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.calls.need import Need
from quorate.interface.calls.reports import RingReply, ShowNewerRing, ShowRing
from quorate.interface.reports.buckets import show_properties

_SLOW_SYNC_MS = 80
"""A write may wait for two syncs, and a Python client gives its first attempt 125 ms."""
_UNORDERED = b"UNORDERED"
_CLUSTER_OPTIONS: dict[bytes, Convert] = {_UNORDERED: flag, b"TIMEOUT": parse_time_limit}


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


@serves(ShowNewerRing)
async def _show_newer_ring(call: ShowNewerRing, caller: Caller) -> RingReply | None:
    version, avoided = caller.store.ring().version, _topology_of(caller).avoided_members()
    knows_avoided = call.avoided in (None, b",".join([b"%d" % number for number in avoided]))
    return None if version < call.version or (version == call.version and knows_avoided) else _describe_ring(caller)


@serves(ShowRing)
async def _show_ring(call: ShowRing, caller: Caller) -> RingReply:
    return _describe_ring(caller)


def _topology_of(caller: Caller) -> Topology:
    assert isinstance(caller.session, ClientCall), "these calls have no route"
    return caller.session.server.topology


def _describe_ring(caller: Caller) -> RingReply:
    store, topology = caller.store, _topology_of(caller)
    ring, defaults = store.ring(), store.bucket_properties(DEFAULTS)
    pins = {name.decode(): store.bucket_properties(name).pin for name in BUCKETS.values()}
    affects_routing = ring.further or defaults.placement or defaults.uses_consensus
    return RingReply(
        **asdict(ring),
        default_n=defaults.n,
        level=store.level(),
        groups=topology.groups_by_leader() or UNSET,
        avoided=topology.avoided_members() or UNSET,
        database_pins={name: pin for name, pin in pins.items() if pin is not None and pin != defaults.pin} or UNSET,
        defaults=show_properties(defaults, defaults) if affects_routing else UNSET,
        has_slow_disk=store.durability.sync_ms() >= _SLOW_SYNC_MS or UNSET,
    )


def acl(connection: RespConnection, arguments: list[bytes]) -> None:
    if arguments[1].upper() != b"WHOAMI" or len(arguments) != 2:
        raise CallerError("only ACL WHOAMI is supported. Use `quorate user` to manage users")
    connection.reply(replies.bulk(connection.state.account.name.encode()))


_declare = partial(Command, flags=CONNECTION, need=Need.NOTHING)
COMMANDS = [
    _declare("kv.cluster", kv_cluster, 1, 4, "The id of the cluster that this node belongs to", group="kv"),
    _declare("acl", acl, 2, USUAL_ARGUMENTS_MAX, "The name of the user of this connection", group="connection"),
]
