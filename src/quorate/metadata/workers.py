"""Workers: several members that run on one host, so that all of its cores serve.

A worker is an ordinary member with its own number, partitions and store. Only the names tie workers together: those of
the host n4 are called n4.1, n4.2 and so on, and an operator can address all of them as n4. Their common `host` label
keeps the replicas of a key on different machines.

An exact name or id always means that one node. Members on different hosts are never treated as workers of one host.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from quorate.base.errors import CallerError
from quorate.net.address import PORT_MAX, join_address, split_address


class NamedNode(Protocol):
    """A member, or a node that waits to join."""

    @property
    def id(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def host(self) -> str: ...


def worker_name(host_name: str, index: int) -> str:
    return f"{host_name}.{index}"


def split_worker_name(name: str) -> tuple[str, int] | None:
    """Split "n4.2" into ("n4", 2). Returns None if `name` is not a worker's name."""
    host_name, dot, digits = name.rpartition(".")
    if not dot or not host_name or not digits.isascii() or not digits.isdigit() or digits[0] == "0":
        return None
    return host_name, int(digits)


def workers_of[N: NamedNode](members: Sequence[N], host_name: str) -> dict[int, N]:
    """Return the workers of the host with this name, by index."""
    named = [(split_worker_name(one.name), one) for one in members]
    found = {parts[1]: one for parts, one in named if parts is not None and parts[0] == host_name}
    return found if len({one.host for one in found.values()}) == 1 else {}


def former_member[N: NamedNode](members: Sequence[N], name: str) -> N | None:
    """Return the member that a node with this name and an empty disk continues. The worker n4.1 continues a node n4."""
    exact = next((one for one in members if one.name == name), None)
    return exact or next((one for one in members if worker_name(one.name, 1) == name), None)


def nodes_named[N: NamedNode](everybody: Sequence[N], name: str) -> list[N]:
    """Return the nodes that an operator means by `name`, or an empty list. The first rule that matches applies:

    1. The node with this name or id.
    2. The workers of the host with this name.
    3. The node or host whose name is `name` plus a domain, such as quorate-1.example.com for quorate-1.

    Raises `CallerError` if `name` is ambiguous, or if the workers are on different hosts.
    """
    exact = [one for one in everybody if name in (one.name, one.id)]
    if exact:
        return exact
    hosts: dict[str, list[tuple[int, N]]] = {}
    for one in everybody:
        host_name, index = split_worker_name(one.name) or (one.name, 0)
        hosts.setdefault(host_name, []).append((index, one))
    meant = [name] if name in hosts else [host_name for host_name in hosts if host_name.startswith(f"{name}.")]
    if len(meant) > 1:
        raise CallerError(f"'{name}' is short for {', '.join(meant)}: give the full name")
    found = [one for host_name in meant for _, one in sorted(hosts[host_name], key=lambda pair: (pair[0], pair[1].id))]
    if len({one.host for one in found}) > 1:
        names = ", ".join(one.name for one in found)
        raise CallerError(f"{names} are on different hosts, so they are not workers of one host. Name each separately")
    return found


def by_host[T](everybody: Sequence[T], labels: Callable[[T], tuple[str, str]]) -> list[tuple[str, list[T]]]:
    """Group the nodes by host: return (host's name, its workers), or (node's name, [node]) for a node that runs alone.

    Groups keep the order of `everybody`, and workers are sorted by index. `labels` returns a node's name and its
    `host`.
    """
    groups: dict[tuple[str, str | int], list[tuple[int, T]]] = {}
    for place, one in enumerate(everybody):
        name, host = labels(one)
        host_name, index = split_worker_name(name) or (name, 0)
        groups.setdefault((host_name, host if index else place), []).append((index, one))
    found = []
    for (host_name, _), group in groups.items():
        workers = [one for _, one in sorted(group, key=lambda pair: pair[0])]
        found.append((host_name if len(workers) > 1 else labels(workers[0])[0], workers))
    return found


def named_hosts[N: NamedNode](nodes: Sequence[N]) -> list[tuple[str, list[N]]]:
    """Group the nodes as commands name them. Nodes that only share a machine stay apart, unlike in `lanes.hosts_of`."""
    return by_host(nodes, lambda node: (node.name, node.host))


def addresses_by_member(members: Sequence[NamedNode], given: Mapping[str, str]) -> dict[str, str]:
    """Expand the addresses of hosts to their workers, which use consecutive ports. A member's own entry wins.

    Raises `CallerError` for an unknown name, or a port that is too high.
    """
    found = {}
    for name, address in given.items():
        host, port = split_address(address)
        named = nodes_named(members, name)
        if not named:
            hosts = ", ".join(host_name for host_name, _ in named_hosts(members))
            raise CallerError(f"the cluster has no member '{name}'; it has {hosts}")
        for one in named:
            worker = None if name in (one.name, one.id) else split_worker_name(one.name)
            own_port = port if worker is None else port + worker[1] - 1
            if own_port > PORT_MAX:
                raise CallerError(f"{one.name} would need port {own_port}. Choose a lower port for {name}")
            found[one.name] = given.get(one.name, join_address(host, own_port))
    return found
