"""CLUSTER, which presents the ring as a Redis Cluster, so that clients can send each key to one of its replicas."""

from collections.abc import Callable
from typing import Any

from quorate.api.resp import replies
from quorate.api.resp.command import CONNECTION, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.peers.topology import View, node_id
from quorate.base.errors import CallerError
from quorate.base.keyspace import slot_of_name
from quorate.base.limits import SLOTS
from quorate.data.rights import Need
from quorate.net.address import split_address

SubcommandHandler = Callable[["RespConnection", View], Any]


def cluster(connection: RespConnection, arguments: list[bytes]) -> None:
    if connection.server.as_redis:
        raise CallerError("This instance has cluster support disabled")  # Clients match Redis's exact text.
    name = arguments[1].upper()
    if name == b"KEYSLOT":
        if len(arguments) != 3:
            raise CallerError("wrong number of arguments for 'cluster|keyslot' command")
        connection.reply(replies.integer(slot_of_name(arguments[2])))
        return
    tell = _SUBCOMMANDS.get(name)
    if tell is None:
        shown = arguments[1][:32].decode("latin-1")
        raise CallerError(f"'CLUSTER {shown}' is not supported. Use the quorate command to manage nodes")
    if len(arguments) != 2:
        raise CallerError(f"wrong number of arguments for 'cluster|{name.decode().lower()}' command")
    connection.reply(replies.encode(tell(connection, connection.server.topology.view()), connection.state.resp3))


def _cluster_slots(_: RespConnection, view: View) -> list[Any]:
    return [
        [found.first, found.last, [*split_address(found.coordinator.client_address), node_id(found.coordinator)]]
        for found in view.ranges
    ]


def _cluster_shards(_: RespConnection, view: View) -> list[Any]:
    shards = []
    for member in view.ring.members:
        slots = [slot for found in view.ranges_of(member.number) for slot in (found.first, found.last)]
        if not slots:
            continue
        host, port = split_address(member.client_address)
        node = {
            "id": node_id(member),
            "port": port,
            "ip": host,
            "endpoint": host,
            "role": "master",
            "replication-offset": 0,
            "health": "online" if member.number in view.reachable else "fail",
        }
        shards.append({"slots": slots, "nodes": [node]})
    return shards


def _cluster_nodes(connection: RespConnection, view: View) -> str:
    """Return one line per member: id, address@bus-port, flags, master, ping, pong, epoch, link state and slots."""
    lines = []
    self_number = connection.store.self_number()
    for member in view.ring.members:
        up = member.number in view.reachable
        flags = ("myself," if member.number == self_number else "") + ("master" if up else "master,fail")
        host, port = split_address(member.client_address)
        _, bus_port = split_address(member.peer_address)
        link = "connected" if up else "disconnected"
        ranges = "".join(
            f" {found.first}-{found.last}" if found.first < found.last else f" {found.first}"
            for found in view.ranges_of(member.number)
        )
        lines.append(f"{node_id(member)} {host}:{port}@{bus_port} {flags} - 0 0 {view.ring.version} {link}{ranges}\n")
    return "".join(lines)


def _cluster_info(_: RespConnection, view: View) -> str:
    served = sum(found.last - found.first + 1 for found in view.ranges if found.coordinator.number in view.reachable)
    fields = {
        "cluster_state": "ok" if served == SLOTS else "fail",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": served,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": SLOTS - served,
        "cluster_known_nodes": len(view.ring.members),
        "cluster_size": len({found.coordinator.number for found in view.ranges}),
        "cluster_current_epoch": view.ring.version,
        "cluster_my_epoch": view.ring.version,
    }
    return "".join(f"{name}:{value}\r\n" for name, value in fields.items())


_SUBCOMMANDS: dict[bytes, SubcommandHandler] = {
    b"SLOTS": _cluster_slots,
    b"SHARDS": _cluster_shards,
    b"NODES": _cluster_nodes,
    b"INFO": _cluster_info,
    b"MYID": lambda connection, view: connection.server.topology.own_id(),
}

COMMANDS = [
    Command(
        "cluster",
        cluster,
        2,
        USUAL_ARGUMENTS_MAX,
        "The ring as a Redis Cluster",
        CONNECTION,
        group="cluster",
        need=Need.NOTHING,
    )
]
