"""Determines which node of which cluster this process is, before anything is opened.

    the directory is retired            the start is refused
    the directory has an identity       it is that node, and the command line must agree
    the node has just joined            it has the identity that the cluster gave it (see `joining`)
    a new directory, a cluster file     it is the file's member of that name
    the directory did not exist         it founds a cluster of one node
    an empty directory, --new-cluster   the same
    an empty directory, no option       the start is refused, because a volume may not be mounted

Addresses are not part of the identity. A node that starts at other addresses than the ring has announces them
(`StartupIdentity.own`), and stores them in its cluster file for the next start.

The command line cannot override the directory, or a node started on another's data would silently merge two clusters.
`--new-cluster` is refused at later starts: left in a service file, it would create an empty cluster as soon as a volume
is missing.
"""

import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from quorate.base.errors import StartupError
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.metadata.workers import former_member
from quorate.net.address import PORT_MAX, join_address
from quorate.server.addresses import LOOPBACK, is_wildcard, parse_address
from quorate.server.cluster.cluster_file import (
    ClusterFile,
    OwnAddresses,
    found_cluster,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.returning_host import check_runs_alone
from quorate.server.configuration import NodeConfiguration, check_advertised, decode_secret
from quorate.server.directory.data_directory import REUSE_ADVICE, DataDirectory, Identity, new_id, read_retirement
from quorate.server.settings.exposure import check_exposure
from quorate.server.settings.own_addresses import client_listen_for

NAME_DEFAULT = "n1"
HTTP_PORT_OFFSET = 100
LISTEN_DEFAULT = {"client": "127.0.0.1:7401", "http": "127.0.0.1:7501", "peer": "127.0.0.1:7601"}


class NewMembership(NamedTuple):
    """The membership that a node with a new directory has received by joining or founding a cluster."""

    identity: Identity
    cluster: ClusterFile
    newborn: bool = True
    """False if the node is an existing member that has lost its disk."""


class StartupIdentity(msgspec.Struct, frozen=True):
    """The identity, cluster and addresses of a node, which are all determined before it opens its store."""

    identity: Identity
    cluster: ClusterFile
    """The cluster file that the node starts with and stores, with the configured password and addresses applied."""
    own: Member
    """This node as a member. Its addresses come from the configuration, its name from its identity, and its host, zone
    and weight from the ring."""
    listen: dict[str, str]
    """The host:port to listen on for `client`, `http` and `peer`."""
    warnings: list[str]
    is_new: bool
    newborn: bool
    """True if the node founded or joined its cluster in this start, so that no other node has relied on it yet.

    A new directory does not prove this: a member's disk may have been replaced.
    """

    @property
    def new_cluster(self) -> bool:
        """True if an empty store means that no data was lost: the cluster is new, or its engine keeps nothing
        anyway."""
        return self.cluster.new or self.identity.engine == "memory"


def determine_identity(
    configuration: NodeConfiguration, directory: DataDirectory, joined: NewMembership | None = None
) -> StartupIdentity:
    """This node's identity, or the one that a new directory would get. Writes nothing; raises `StartupError`.

    `joined` is the membership that the node has just received, if any.
    """
    refuse_retired_directory(directory.path)
    given = given_cluster(configuration)
    known, made = directory.identity(), False
    if configuration.new_cluster:
        refuse_new_cluster_if_used(directory, known is not None)
    if known is not None:
        identity, cluster = known, _cluster_file_for_restart(configuration, directory, known, given)
    elif joined is not None:
        identity, cluster, made = joined
    else:
        identity, cluster, made = _identify_new_directory(configuration, directory, given)
    # Store the configured password in the cluster file too, for later starts without it and for nodes that join.
    cluster = msgspec.structs.replace(cluster, password=configuration.password or cluster.password)
    member = cluster.ring.member(identity.number)
    own = _with_addresses(configuration, member, _last_addresses(cluster, member))
    moved = OwnAddresses(own.client_address, own.http_address, own.peer_address)
    listen = {what: getattr(configuration, f"{what}_listen") or getattr(moved, what) for what in LISTEN_DEFAULT}
    listen["client"] = configuration.client_listen or client_listen_for(moved.client, configuration)
    warnings = _address_warnings(member, own)
    warnings += check_exposure(configuration, listen, bool(cluster.password), bool(decode_secret(cluster.secret)))
    return StartupIdentity(
        identity=identity,
        cluster=msgspec.structs.replace(cluster, addresses=moved if own != member else None),
        own=msgspec.structs.replace(own, name=identity.name),
        listen=listen,
        warnings=warnings,
        is_new=known is None,
        newborn=made,
    )


def refuse_retired_directory(path: Path) -> None:
    retired = read_retirement(path)
    if retired is not None:
        raise StartupError(
            f"node {retired.name} in {path} {retired.reason} ({retired.at}) and cannot rejoin. {REUSE_ADVICE}"
        )


def write_identity(standing: StartupIdentity, directory: DataDirectory) -> None:
    """Write the cluster file and identity to the data directory. Call it after every check that could refuse the start.

    The identity is written last, and the directory counts as new until then. Raises `StartupError`.
    """
    if read_cluster_file(directory.cluster_path) != standing.cluster:
        write_cluster_file(directory.cluster_path, standing.cluster)
    if standing.is_new:
        directory.claim(msgspec.structs.replace(standing.identity, feature_level=standing.cluster.feature_level))


def given_cluster(configuration: NodeConfiguration) -> ClusterFile | None:
    """Read the cluster file that the configuration names, if any. Raises `StartupError` if that file is missing."""
    if not configuration.cluster:
        return None
    cluster = read_cluster_file(Path(configuration.cluster), configuration.secret)
    if cluster is None:
        raise StartupError(
            f"cluster file {configuration.cluster} not found. `quorate up` creates one in its --data directory"
        )
    return cluster


def empty_directory_error(path: Path) -> StartupError:
    """Return the error for a start on an empty data directory without an option such as `--new-cluster` or `--join`."""
    return StartupError(
        f"{path} holds no node. If it should, check that its volume is mounted. Otherwise add --new-cluster to start a "
        "new cluster, or --join HOST:PORT to join a running one. A member that has lost its disk joins as well, under "
        "its old --name"
    )


def refuse_new_cluster_if_used(directory: DataDirectory, used: bool) -> None:
    """Raise `StartupError` if `--new-cluster` is given for a directory whose cluster has served clients. If the
    directory has no cluster file, raise it if `used` is true."""
    kept = read_cluster_file(directory.cluster_path)
    if used if kept is None else not kept.new:
        raise StartupError(
            f"{directory.path} already belongs to a cluster: remove --new-cluster to resume it. The flag is for the "
            "first start only; later it would make an empty cluster if the volume were not mounted"
        )


def _cluster_file_for_restart(
    configuration: NodeConfiguration, directory: DataDirectory, identity: Identity, given: ClusterFile | None
) -> ClusterFile:
    path = directory.path
    if configuration.name and configuration.name != identity.name:
        raise StartupError(
            f"data directory {path} belongs to node {identity.name}, not to {configuration.name}; "
            "give each node its own --data directory"
        )
    if configuration.engine and configuration.engine != identity.engine:
        raise StartupError(
            f"data directory {path} uses the engine {identity.engine}, which cannot be changed to "
            f"{configuration.engine}; leave --engine out, or give an empty --data directory"
        )
    kept = read_cluster_file(directory.cluster_path)
    cluster = given or kept
    if cluster is None:
        raise StartupError(
            f"{directory.cluster_path} is missing; copy it from another node's data directory, or name it by --cluster"
        )
    if cluster.cluster_id != identity.cluster_id:
        raise StartupError(
            f"data directory {path} belongs to cluster {identity.cluster_id}, not to cluster {cluster.cluster_id}. A "
            "node cannot change its cluster: give another --data directory"
        )
    if given is not None and kept is not None and kept.cluster_id == given.cluster_id:
        # The file of --cluster may be older than the node's own copy, so compare their rings.
        is_newer = given.founding().position > kept.founding().position
        cluster = msgspec.structs.replace(
            given if is_newer or not kept.decided else kept,
            password=given.password,
            addresses=kept.addresses,
            new=given.new and kept.new,
        )
    member = next((member for member in cluster.ring.members if member.number == identity.number), None)
    if member is None or member.id != identity.node_id:
        raise StartupError(
            f"data directory {path} belongs to node {identity.name} with id {identity.node_id}, which the cluster "
            "file does not know. Check --data. If the file is a copy, it may be older than this node: use this "
            "node's own cluster.json, or that of a member that has run since this node joined"
        )
    return cluster


def _identify_new_directory(
    configuration: NodeConfiguration, directory: DataDirectory, given: ClusterFile | None
) -> tuple[Identity, ClusterFile, bool]:
    """Return the identity and cluster file for a new directory, and whether the node founds a new cluster."""
    nodes = sorted(found.parent.name for found in directory.path.glob("*/identity.json"))
    if nodes:
        raise StartupError(
            f"{directory.path} holds the nodes {', '.join(nodes)} of a whole cluster; `quorate up` starts them all, "
            f"`quorate start --data {quote_shell_word(directory.path / nodes[0])}` starts one"
        )
    known_as = {member.name for member in given.ring.members} if given is not None else set()
    if directory.candidate() is not None and configuration.name not in known_as:
        raise StartupError(
            f"the node in {directory.path} is still waiting to join a cluster; start it with --join HOST:PORT again, "
            "or use another --data directory"
        )
    made = False
    if given is None:
        kept = read_cluster_file(directory.cluster_path)
        made = kept is None
        if made and not (configuration.new_cluster or directory.made):
            raise empty_directory_error(directory.path)
        cluster = kept or make_cluster(
            configuration,
            [(configuration.name or NAME_DEFAULT, addresses_of_new_node(configuration, configuration.password)[1])],
        )
        name = configuration.name or cluster.ring.members[0].name
        if not configuration.name and len(cluster.ring.members) > 1:
            known = ", ".join(member.name for member in cluster.ring.members)
            raise StartupError(
                f"{directory.path} has a cluster file and no identity.json: restore that from a copy, or add --name "
                f"with one of: {known}"
            )
    else:
        # Drop the file's last addresses, because they belong to the node that wrote it.
        cluster, name = msgspec.structs.replace(given, addresses=None), configuration.name
        if not name:
            known = ", ".join(member.name for member in given.ring.members)
            raise StartupError(f"starting a new node with --cluster needs --name. Choose one of: {known}")
    if configuration.engine and configuration.engine != cluster.engine:
        raise StartupError(
            f"this cluster was made with engine {cluster.engine}; leave --engine out, or use --engine {cluster.engine}"
        )
    check_runs_alone(name, cluster.ring.members)
    member = former_member(cluster.ring.members, name) or cluster.member_named(name)
    identity = Identity(cluster.cluster_id, member.id, name, member.number, cluster.engine)
    return identity, cluster, made


def addresses_of_new_node(configuration: NodeConfiguration, password: str) -> tuple[dict[str, str], dict[str, str]]:
    """Return the listening and advertised addresses of a node that is in no ring yet. Raises `StartupError`.

    `password` is the password for its clients, without which it may only listen on loopback.
    """
    listen = {what: getattr(configuration, f"{what}_listen") or text for what, text in LISTEN_DEFAULT.items()}
    if not configuration.http_listen:
        listen["http"] = http_default(listen["client"])
    check_exposure(configuration, listen, bool(password), has_secret=True)
    told = {
        what: check_advertised(text, getattr(configuration, f"{what}_advertise"), what) for what, text in listen.items()
    }
    return listen, told


def http_default(client_listen: str) -> str:
    """Return the default HTTP address: loopback, with the client port plus `HTTP_PORT_OFFSET`."""
    port = parse_address(client_listen, "client_listen")[1] + HTTP_PORT_OFFSET
    return join_address(LOOPBACK, port) if port <= PORT_MAX else LISTEN_DEFAULT["http"]


def make_cluster(configuration: NodeConfiguration, nodes: Sequence[tuple[str, Mapping[str, str]]]) -> ClusterFile:
    """Return the file of a new cluster with the settings of `configuration`. Raises `StartupError`.

    `nodes` has each member's name, and its advertised `client`, `http` and `peer` address.
    """
    members = [
        Member(
            number=number,
            id=new_id(),
            name=name,
            host=configuration.host or socket.gethostname(),
            zone=configuration.zone,
            weight=configuration.weight or 1,
            peer_address=told["peer"],
            client_address=told["client"],
            http_address=told["http"],
            region=configuration.region,
        )
        for number, (name, told) in enumerate(nodes, 1)
    ]
    return found_cluster(new_id(), members, configuration)


def _last_addresses(cluster: ClusterFile, member: Member) -> OwnAddresses | None:
    """Return the node's last addresses from the cluster file, or None if the file was copied from another member."""
    others = {other.peer_address for other in cluster.ring.members if other.number != member.number}
    return None if cluster.addresses is None or cluster.addresses.peer in others else cluster.addresses


def _with_addresses(configuration: NodeConfiguration, member: Member, remembered: OwnAddresses | None) -> Member:
    """Return `member` with its configured addresses, or else those that it last used, or else those in the ring.

    A default HTTP address moves with the client port.
    """
    last = remembered or OwnAddresses(member.client_address, member.http_address, member.peer_address)
    if configuration.client_listen and last.http == http_default(last.client):
        last = msgspec.structs.replace(last, http=http_default(configuration.client_listen))

    def told(what: str) -> str:
        advertised: str = getattr(configuration, f"{what}_advertise")
        listen: str = getattr(configuration, f"{what}_listen")
        if advertised or not listen or is_wildcard(parse_address(listen, f"{what}_listen")[0]):
            return advertised or str(getattr(last, what))
        return listen

    return msgspec.structs.replace(
        member, client_address=told("client"), http_address=told("http"), peer_address=told("peer")
    )


def _address_warnings(member: Member, own: Member) -> list[str]:
    return [
        f"this node's address for {what}s has changed from {before} to {now}; informing the cluster"
        for what, now, before in (
            ("client", own.client_address, member.client_address),
            ("peer", own.peer_address, member.peer_address),
        )
        if now != before
    ]
