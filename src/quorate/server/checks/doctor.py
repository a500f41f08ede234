"""The checks of `quorate doctor`, for a host before a node starts there or while it runs.

They write only one temporary file, to measure the disk, and never join a cluster. They call the same functions that
would refuse a start.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from quorate.base.errors import StartupError
from quorate.compat.startup.upgrading import check_newcomer, check_upgrade, needs_upgrade
from quorate.net.address import join_address, split_address
from quorate.node.membership.workers import worker_name
from quorate.server.checks.host import Finding, check_disk, check_memory, check_open_files, check_software
from quorate.server.checks.network import PEERS_MAX, ask_peers, check_clock, check_names, check_peers, resolve
from quorate.server.cluster.identity import NAME_DEFAULT, addresses_of_new, given_cluster, identify, refuse_retired
from quorate.server.cluster.joining import prepare
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, read_host_file, refuse_newer
from quorate.server.network.certificates import ClientTls, peer_tls
from quorate.server.network.client_ports import bind
from quorate.server.settings.own_addresses import settle_addresses


class _Prospect(NamedTuple):
    """The addresses and cluster that a node would use if it were started with the configuration."""

    text: str
    listen: dict[str, str]
    """The host:port to listen on for `client`, `http` and `peer`. Empty if the node is already running."""
    told: dict[str, str]
    """The host:port that the node advertises for `client`, `http` and `peer`."""
    cluster_id: str
    """The id of the node's cluster, or empty if the node will take it from the member that it joins."""
    others: list[str]
    """The peer addresses of the other nodes that this node would contact."""
    may_be_first: bool = False
    """True if the other nodes need not be running yet, because all of them are founding a cluster together."""


def examine(configuration: NodeConfiguration) -> Iterator[Finding]:
    """Run the checks in order. Raises `StartupError` if there is nothing to check."""
    if not configuration.data:
        raise StartupError("name the node's data directory, which need not exist yet. Add --data DIR")
    configuration, workers = _first_worker(configuration)
    prospect = None
    try:
        prospect = _prospect(configuration)
        yield Finding("node", "ok", prospect.text)
    except StartupError as error:
        yield Finding("node", "problem", str(error))
    yield check_software()
    yield check_open_files()
    yield check_memory(configuration.cache_bytes_max, workers)
    yield check_disk(Path(configuration.data))
    if prospect is None:
        yield check_clock([], configuration.clock_skew_max_ms)
        return
    if prospect.listen:
        yield _check_ports(prospect.listen, workers)
    if configuration.tls_certificate:
        yield _check_certificate(configuration, prospect.told)
    others = prospect.others[:PEERS_MAX]
    found = resolve([*prospect.listen.values(), *prospect.told.values(), *others])
    yield check_names(prospect.listen, prospect.told, others, found)
    peers = ask_peers(others, found, peer_tls(configuration))
    if peers:
        yield check_peers(peers, prospect.cluster_id, prospect.may_be_first)
    yield check_clock(peers, configuration.clock_skew_max_ms)


def _first_worker(configuration: NodeConfiguration) -> tuple[NodeConfiguration, int]:
    """Return the configuration of the host's first or only node, and the number of its workers."""
    path = Path(configuration.data)
    host = read_host_file(path)
    workers = host.workers if host is not None else configuration.workers or 1
    if workers == 1:
        return configuration, 1
    name = worker_name(host.name if host is not None else configuration.name or NAME_DEFAULT, 1)
    return replace(configuration, name=name, data=str(path / name), workers=1), workers


def _prospect(configuration: NodeConfiguration) -> _Prospect:
    """Work out what a start with `configuration` would do. Raises `StartupError` if that start would be refused."""
    refuse_newer(Path(configuration.data))
    directory, holder = DataDirectory.look(Path(configuration.data))
    refuse_retired(directory.path)
    is_new = directory.identity() is None
    if is_new:
        check_newcomer(configuration)
    configuration = settle_addresses(configuration, is_new)
    if (configuration.join or configuration.peers) and is_new:
        application = prepare(configuration, directory)
        listen, told = addresses_of_new(configuration, application.settings.password)
        given = given_cluster(configuration)
        members = [member.peer_address for member in given.ring.members] if given is not None else []
        what = "joins the cluster of" if configuration.join else "starts a cluster, or joins the running one, with"
        text = f"{application.candidacy.name} {what} {', '.join(application.addresses)}"
        others = list(dict.fromkeys([*application.addresses, *members]))
        return _Prospect(text, listen, told, application.cluster_id, others, bool(configuration.peers))
    standing = identify(configuration, directory)
    own, cluster_id = standing.own, standing.identity.cluster_id
    told = {"client": own.client_address, "http": own.http_address, "peer": own.peer_address}
    others = [member.peer_address for member in standing.cluster.ring.members if member.number != own.number]
    if holder:
        return _Prospect(f"{own.name} runs as process {holder}", {}, told, cluster_id, others)
    if needs_upgrade(directory):
        check_upgrade(configuration, directory)
        text = f"{own.name} migrates its directory from an earlier release, and resumes in cluster {cluster_id}"
    elif not standing.is_new:
        text = f"{own.name} resumes in cluster {cluster_id}"
    elif standing.newborn:
        text, cluster_id = f"{own.name} starts a new cluster", ""
    else:
        text = f"{own.name} returns to cluster {cluster_id} with an empty disk"
    return _Prospect(text, standing.listen, told, cluster_id, others)


def _check_certificate(configuration: NodeConfiguration, told: dict[str, str]) -> Finding:
    try:
        tls = ClientTls(configuration)
    except StartupError as error:
        return Finding("certificate", "problem", str(error))
    if fault := tls.fault(told["client"], told["http"]):
        return Finding("certificate", "problem", fault)
    return Finding("certificate", "warning" if tls.certificate.expires_soon() else "ok", tls.certificate.validity())


def _check_ports(listen: dict[str, str], workers: int) -> Finding:
    """Check that the ports of all workers are free. Each worker has the ports after those of the previous one."""
    for what, address in listen.items():
        host, port = split_address(address)
        for index in range(workers):
            try:
                bind(join_address(host, port + index), "HTTP client" if what == "http" else what).close()
            except StartupError as error:
                return Finding("ports", "problem", str(error))
    return Finding(
        "ports", "ok", f"free: {', '.join(listen.values())}" + (f" and {workers - 1} more of each" * (workers > 1))
    )
