"""SENTINEL, with which clients find a ready node (`peers.sentinel`) and nodes to read from (`peers.replica_roles`)."""

from functools import partial
from typing import Any, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import CONNECTION, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.listener import RespListener
from quorate.api.resp.peers.master_choice import MasterChoice
from quorate.api.resp.peers.sentinel import DATABASE_BY_SUFFIX
from quorate.api.resp.peers.topology import node_id
from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.data.rights import Need
from quorate.net.address import split_address

_USAGE: Final = (
    "SENTINEL takes MASTERS, MYID, or the master's name after GET-MASTER-ADDR-BY-NAME, MASTER, SENTINELS, REPLICAS, "
    "SLAVES or CKQUORUM. Failover is automatic"
)


async def _run_sentinel_command(call: Call, arguments: list[bytes]) -> bytes:
    server = call.server
    subcommand = arguments[1].upper()
    if subcommand == b"MASTERS":
        call.state.has_listed_masters = True
    name = arguments[2].decode(errors="replace") if len(arguments) > 2 else server.sentinel.name
    choice = server.sentinel.choice_named(name)
    if choice is None:
        return _refuse_name(call, subcommand)
    await steps.Wait(choice.when_chosen)
    found: Any
    match [subcommand, *arguments[2:]]:
        case [b"MASTERS"]:
            found = [_describe_master(server, name, choice), *await _describe_databases(server)]
        case [b"MYID"]:
            found = server.topology.own_id()
        case [b"GET-MASTER-ADDR-BY-NAME", _]:
            master = server.sentinel.kept_master(name) or choice.named_master()
            if master is None:
                return replies.null_array(call.resp3)  # A null reply makes most clients ask their next Sentinel.
            found = list(map(str, split_address(master.client_address)))
        case [b"MASTER", _]:
            found = _describe_master(server, name, choice)
        case [b"SENTINELS", _]:
            found = [
                _describe_member(one, "sentinel", not server.store.reachable(one.number))
                for one in _other_sentinels(server)
            ]
        case [b"REPLICAS" | b"SLAVES", _]:
            found = await _list_replicas(call, name, choice)
        case [b"CKQUORUM", _]:
            return (
                replies.error("NOQUORUM", "no ready node can be reached. Check `quorate status`")
                if choice.is_down
                else replies.OK
            )
        case _:
            raise CallerError(_USAGE)
    return replies.encode(found, call.resp3)


def _refuse_name(call: Call, subcommand: bytes) -> bytes:
    if subcommand == b"GET-MASTER-ADDR-BY-NAME":
        return replies.null_array(call.resp3)
    if subcommand not in (b"MASTER", b"SENTINELS", b"REPLICAS", b"SLAVES", b"CKQUORUM"):
        raise CallerError(_USAGE)
    name = call.server.sentinel.name
    raise CallerError(f"No such master with that name. Use '{name}', or set sentinel_name")


async def _describe_databases(server: RespListener) -> list[dict[str, str]]:
    """Describe the master of each database, because redis-py finds a name only in the list of all masters."""
    sentinel = server.sentinel
    if not server.as_redis and len(set(server.topology.view().voters_by_database)) == 1:
        return []
    await steps.Wait(sentinel.when_all_chosen)
    return [
        _describe_master(server, sentinel.name + suffix, sentinel.choice_of(database))
        for suffix, database in DATABASE_BY_SUFFIX.items()
        if suffix
    ]


async def _list_replicas(call: Call, name: str, choice: MasterChoice) -> list[dict[str, str]]:
    kept = call.server.sentinel.kept_master(name)
    others = [one for one in choice.possible_replicas() if one != kept]
    replicas: list[Member] = await steps.Wait(
        partial(call.server.sentinel.roles.announce_reader, call.state.address, others)
    )
    master = _describe_master(call.server, name, choice)
    link = {
        "role-reported": "slave",
        "master-link-down-time": "0",
        "master-link-status": "ok",
        "master-host": master["ip"],
        "master-port": master["port"],
        "slave-priority": "100",
        "slave-repl-offset": "0",
    }
    return [_describe_member(one, "slave", False) | {"name": one.client_address} | link for one in replicas]


def _other_sentinels(server: RespListener) -> list[Member]:
    return [member for member in server.topology.view().candidates if member.number != server.store.self_number()]


def _describe_member(member: Member, role: str, is_down: bool) -> dict[str, str]:
    host, port = split_address(member.client_address)
    flags = f"s_down,{role},disconnected" if is_down else role
    return {"name": node_id(member), "ip": host, "port": str(port), "runid": node_id(member), "flags": flags}


def _describe_master(server: RespListener, name: str, choice: MasterChoice) -> dict[str, str]:
    view = server.topology.view()
    master = choice.probable_master() if choice.is_deciding else choice.named_master()
    is_down = master is None if choice.is_deciding else choice.is_down
    return _describe_member(
        server.sentinel.kept_master(name) or master or choice.master or choice.candidates()[0], "master", is_down
    ) | {
        "name": name,
        "role-reported": "master",
        "config-epoch": str(view.ring.version + choice.claim.epoch),
        "num-slaves": str(len(choice.possible_replicas())),
        "num-other-sentinels": str(len(_other_sentinels(server))),
        "quorum": "1",
    }


COMMANDS = [
    Command(
        "sentinel",
        handler_of(_run_sentinel_command),
        2,
        USUAL_ARGUMENTS_MAX,
        "Find a ready node",
        CONNECTION,
        group="cluster",
        need=Need.NOTHING,
    )
]
