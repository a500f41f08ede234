"""Decides which workers a host has (`quorate start --workers K`), and builds their command lines.

Each worker is an ordinary `quorate start` with its own name, directory and consecutive ports. A new directory becomes
a member in one of these ways:

    a new host                          founds a cluster of its workers, as `quorate up` does
    --cluster FILE                      becomes the members n4.1, n4.2, … of that file; any others wait to join
    --join HOST:PORT                    each worker waits; `quorate join n4` adds all of them in one plan
    --peers HOST:PORT,…                 the workers of all these hosts found a cluster
    a worker that lost its directory    resumes its identity from the other workers' cluster file, and is refilled
    a worker that is added later        asks the members in that file, and waits for `quorate join n4`

The last two rules take precedence, because a service repeats the same command at every start.

Changing K moves no data, and stops no member: that takes an operator's plan. A node n4 that gets workers keeps its id,
files and ports, and is renamed to n4.1.
"""

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from quorate._process import quorate_command
from quorate.base.errors import StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.limits import WORKERS_MAX
from quorate.base.members import Member
from quorate.cli.nodes.supervisor import NodeSpec
from quorate.metadata.workers import worker_name
from quorate.net.address import PORT_MAX, join_address
from quorate.server.addresses import parse_address
from quorate.server.cluster.cluster_file import read_cluster_file, write_cluster_file
from quorate.server.cluster.identity import (
    NAME_DEFAULT,
    addresses_of_new_node,
    determine_identity,
    empty_directory_error,
    given_cluster,
    make_cluster,
    refuse_new_cluster_if_used,
    refuse_retired_directory,
)
from quorate.server.configuration import NAME_LENGTH_MAX, NodeConfiguration, load_configuration
from quorate.server.directory.data_directory import (
    RETIRED_FILE_NAME,
    DataDirectory,
    Identity,
    erase_node,
    read_host_file,
    write_host_file,
)
from quorate.server.network.admin_ports import with_admin_port
from quorate.server.network.client_ports import bind, free_shared_addresses
from quorate.server.settings.exposure import ClearTextRefused
from quorate.server.settings.own_addresses import with_derived_addresses
from quorate.server.settings.shared_addresses import configured_shared_addresses
from quorate.server.settings.worker_count import worker_count

PORT_KINDS = ("client", "http", "peer")
_ALL_INDEXES = range(1, WORKERS_MAX + 1)
_UNINHERITED_SETTINGS = frozenset(
    {"name", "data", "workers", "cluster", "join", "peers", "new_cluster", "password", "secret"}
    | {f"{kind}_{what}" for kind in PORT_KINDS for what in ("listen", "advertise")}
)
"""Settings that are not copied to a worker's command line, because they differ for each worker or are secret."""
_FIRST_START_SETTINGS = ("restored", "accept_partial_transactions")
"""An operator's decisions for one start, which an automatic restart must not repeat."""


class _KnownCluster(NamedTuple):
    """A cluster file on this host."""

    path: Path
    members: list[Member]
    workers: dict[int, Member]
    """The members that are this host's workers, by index."""


@dataclass(repr=False)
class WorkerHost:
    """The workers of one host. This process must hold the lock of their common data directory."""

    directory: DataDirectory
    configuration: NodeConfiguration
    config_path: Path | None
    flags: Mapping[str, Any]
    served: set[int] = field(default_factory=set)
    """The indexes of the workers that have ended after a successful start."""

    def __post_init__(self) -> None:
        self._path = self.directory.path
        self.name = self.configuration.name
        self.workers = worker_count(self.configuration)
        self.shared_addresses: dict[str, str] = {}
        self.with_admin_port: dict[str, str] = {}
        """The shared addresses that have an admin port."""
        self._former_node = self.directory.identity()
        """The identity of the first worker, if the host began as one node."""
        is_new = self._former_node is None and not any(self._path.glob("*/identity.json"))
        self.configuration = with_derived_addresses(self.configuration, is_new)

    def prepare(self) -> None:
        """Determine the workers and their addresses, and record their number. Raises `StartupError`."""
        known = read_host_file(self._path)
        if known is not None:
            self._resume_as(known.name)
        elif self._former_node is not None:
            self._check_node_can_get_workers(self._former_node)
        else:
            self._set_up_new_host()
        self._listen, self._advertised = self._first_worker_addresses()
        before = known.workers if known is not None else int(self._former_node is not None)
        self._check_new_workers(before, self.workers)
        self.shared_addresses = free_shared_addresses(self.configuration, self._listen)
        self.with_admin_port = dict(with_admin_port(self.shared_addresses.items(), self._listen.values()))
        founds = self._must_found_cluster()
        if founds and not (self.configuration.new_cluster or self.directory.made):
            raise empty_directory_error(self._path)
        if self.configuration.new_cluster:
            refuse_new_cluster_if_used(self.directory, not founds)
        self._record_count(before, self.workers)
        if self._former_node is not None and self._former_node.name == self.name:
            self.directory.reassign(replace(self._former_node, name=worker_name(self.name, 1)))
        if founds:
            self._write_new_cluster_file()

    def reload(self) -> None:
        """Adopt the number of workers in the configuration file. Raises `StartupError`."""
        wanted = worker_count(load_configuration(self.config_path, self.flags))
        if wanted == self.workers:
            return
        if self._newest_cluster() is None:
            raise StartupError("this host is not in a cluster yet. Restart it instead")
        self._check_new_workers(self.workers, wanted)
        self._record_count(self.workers, wanted)
        self.workers = wanted

    def indexes(self) -> list[int]:
        """Return the indexes of the configured workers, and of any higher ones that have not left the cluster yet."""
        newest = self._newest_cluster()
        surplus = [
            index
            for index in range(self.workers + 1, WORKERS_MAX + 1)
            if (self._is_member(index) or (newest and index in newest.workers)) and not self.is_retired(index)
        ]
        return [*range(1, self.workers + 1), *surplus]

    def adopt_members(self, highest_index: int) -> None:
        """Keep the workers that the host had before it lost its disk, unless the operator has set their number."""
        if self.configuration.workers in (0, "auto"):
            write_host_file(self._path, self.name, highest_index)
            self.workers = highest_index

    def specs(self) -> list[NodeSpec]:
        """Return a description of each worker's process. Raises `StartupError` if one of them cannot start."""
        return [self.spec(index) for index in self.indexes()]

    def spec(self, index: int, link: tuple[int, ...] = ()) -> NodeSpec:
        """Describe the next process of a worker. `link` has the descriptors of its sockets to the supervisor."""
        command = quorate_command("start", *self.options(index), "--attached")
        command += ["--host-link", *map(str, link)] if link else []
        return NodeSpec(worker_name(self.name, index), command, self.worker_path(index), descriptors=link)

    def options(self, index: int) -> list[str]:
        """Return the options of `quorate start` for the worker `index`."""
        settings = {"name": worker_name(self.name, index), "data": self.worker_path(index), "workers": 1}
        settings |= {"config": self.config_path}
        settings |= {name: setting for name, setting in self.flags.items() if name not in _UNINHERITED_SETTINGS}
        membership = self._membership_options(index)
        settings |= self._configured_addresses(index)
        if membership.get("join") and not self._is_member(index):
            for kind in PORT_KINDS:
                settings[f"{kind}_listen"] = _worker_address(self._listen[kind], index, kind)
                settings[f"{kind}_advertise"] = _worker_address(self._advertised[kind], index, kind)
        settings |= membership
        if index in self.served:
            settings |= dict.fromkeys(_FIRST_START_SETTINGS)
        return [word for name, setting in settings.items() if setting is not None for word in _as_option(name, setting)]

    def worker_path(self, index: int) -> Path:
        if index == 1 and self._former_node is not None:
            return self._path
        return self._path / worker_name(self.name, index)

    def is_retired(self, index: int) -> bool:
        return os.path.exists(self.worker_path(index) / RETIRED_FILE_NAME)  # noqa: PTH110 - see `_is_member`

    def was_removed(self, index: int) -> bool:
        """True if the worker was a member, and the other workers' ring no longer lists it."""
        return self._is_member(index) and self.needs_join(index)

    def needs_join(self, index: int) -> bool:
        """True if the host is in a cluster that does not list this worker."""
        newest = self._newest_cluster()
        return newest is not None and index not in newest.workers

    def _check_node_can_get_workers(self, node: Identity) -> None:
        refuse_retired_directory(self._path)
        if read_host_file(self._path.parent) is not None:
            raise StartupError(f"{node.name} is a worker. Use its host's directory: --data {self._path.parent}")
        if node.feature_level < FEATURE_LEVEL_MIN:
            raise StartupError(
                f"{node.name} can get workers only after its migration to feature level {FEATURE_LEVEL_MIN}. Start "
                "it without --workers, wait until it is ready, and try again"
            )
        self._resume_as(node.name)

    def _set_up_new_host(self) -> None:
        """Set up a new directory for this host's workers, after checking that it can be used for that."""
        if self.directory.candidate() is not None:
            raise StartupError(
                f"{self._path} belongs to one node that is waiting to join: leave --workers out to resume it, or give "
                "an empty --data directory"
            )
        others = sorted(entry.parent.name for entry in self._path.glob("*/identity.json"))
        if others or self.directory.cluster_path.exists():
            raise StartupError(
                f"{self._path} holds a whole cluster ({', '.join(others) or 'no node was started yet'}); `quorate up` "
                "starts it. Give the workers an empty --data directory"
            )
        joins = self.configuration.join or self.configuration.peers
        if not self.name and self.configuration.cluster and not joins:
            raise StartupError("with a cluster file, workers need a host name. Add --name")
        self.name = self.name or (socket.gethostname() if joins else NAME_DEFAULT)

    def _resume_as(self, name: str) -> None:
        if self.name not in ("", name):
            raise StartupError(
                f"data directory {self._path} belongs to the workers of {name}, not to those of {self.name}; "
                "give each host its own --data directory"
            )
        self.name = name

    def _record_count(self, before: int, workers: int) -> None:
        """Store a changed number of workers. An added worker replaces the directory of a retired one with its index."""
        for index in range(before + 1, workers + 1):
            if self.is_retired(index):
                erase_node(self.worker_path(index))
        if workers != before:
            write_host_file(self._path, self.name, workers)

    def _must_found_cluster(self) -> bool:
        """True if the workers must found a new cluster, because no option or file names an existing one."""
        configuration = self.configuration
        if configuration.join or configuration.peers or configuration.cluster or self.directory.cluster_path.exists():
            return False
        names = ("identity.json", "candidate.json", "cluster.json")
        paths = [self.worker_path(index) / name for index in _ALL_INDEXES for name in names]
        return not any(path.exists() for path in paths)

    def _write_new_cluster_file(self) -> None:
        told = self._advertised
        nodes = [
            (worker_name(self.name, index), {kind: _worker_address(told[kind], index, kind) for kind in PORT_KINDS})
            for index in range(1, self.workers + 1)
        ]
        write_cluster_file(self.directory.cluster_path, make_cluster(self.configuration, nodes))

    def _check_new_workers(self, before: int, workers: int) -> None:
        """Raise `StartupError` unless the workers have valid names and distinct ports, and the new ones' are free."""
        if Path(self.name).name != self.name or len(worker_name(self.name, workers)) > NAME_LENGTH_MAX:
            raise StartupError(
                f"'{self.name}' is not a valid host name. It must be usable as a directory name, and its workers' "
                f"names can have at most {NAME_LENGTH_MAX} characters"
            )
        shared = configured_shared_addresses(self.configuration)
        taken = {address: f"shared_{kind}_listen" for kind, address in shared.items()}
        # A new host with only --cluster gets its addresses from that file.
        knows_addresses = before or not self.configuration.cluster or self.configuration.join
        for index in range(1, workers + 1):
            is_new = index > before and (self.is_retired(index) or not self._is_member(index))
            for kind in PORT_KINDS:
                address = _worker_address(self._listen[kind], index, kind)
                if address in taken:
                    raise StartupError(
                        f"{taken[address]} and {kind}_listen would both use {address}: {workers} workers need "
                        f"that many consecutive ports of each kind. Choose ports that are at least {workers} apart"
                    )
                taken[address] = f"{kind}_listen"
                if is_new and knows_addresses:
                    bind(address, kind).close()

    def _first_worker_addresses(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return the addresses on which the first worker listens, and those that it advertises.

        Members remember their addresses, so any member shows them even if the configuration no longer does.
        """
        errors = []
        for index in filter(self._is_member, _ALL_INDEXES):
            settings = replace(self.configuration, name="", new_cluster=False, **self._configured_addresses(index))
            try:
                standing = determine_identity(settings, DataDirectory.open_read_only(self.worker_path(index))[0])
            except ClearTextRefused:
                raise  # It applies to all workers, whereas a damaged file stops only one.
            except StartupError as error:
                errors.append(error)
                continue
            told = {kind: getattr(standing.own, f"{kind}_address") for kind in PORT_KINDS}
            return _of_first_worker(standing.listen, index), _of_first_worker(told, index)
        cluster = given_cluster(self.configuration) or read_cluster_file(self.directory.cluster_path)
        password = self.configuration.password or (cluster.password if cluster else "")
        settings = self.configuration
        if (outgrown := self._outgrown_cluster()) is not None:
            index, member = next(iter(outgrown.workers.items()))
            told = _of_first_worker({kind: getattr(member, f"{kind}_address") for kind in PORT_KINDS}, index)
            unset = [kind for kind in PORT_KINDS if not getattr(settings, f"{kind}_listen")]
            settings = replace(settings, **{f"{kind}_listen": told[kind] for kind in unset})
        try:
            return addresses_of_new_node(settings, password)
        except StartupError as error:
            raise next(iter(errors), error) from None

    def _configured_addresses(self, index: int) -> dict[str, str]:
        names = [f"{kind}_{what}" for kind in PORT_KINDS for what in ("listen", "advertise")]
        given = {name: getattr(self.configuration, name) for name in names}
        return {name: _worker_address(text, index, name) for name, text in given.items() if text}

    def _membership_options(self, index: int) -> dict[str, Any]:
        """Return the options by which the worker `index` becomes a member, following the table at the top of this
        module."""
        configuration = self.configuration
        given = {"cluster": configuration.cluster} if configuration.cluster else {}
        if configuration.join:
            given["join"] = ",".join(configuration.join)
        if configuration.peers:
            workers = range(1, max(index, self.workers) + 1)
            peers = [_worker_address(peer, worker, "peers") for peer in configuration.peers for worker in workers]
            given["peers"] = ",".join(dict.fromkeys(peers))
        if self._is_member(index):
            kept = {"cluster": str(self.directory.cluster_path)} if self.directory.cluster_path.exists() else {}
            return {**kept, **given}
        is_candidate = (self.worker_path(index) / "candidate.json").exists()
        if (newest := self._newest_cluster()) is not None:
            if index in newest.workers and not is_candidate:
                # The empty strings override `join` and `peers` in the configuration file.
                return {"cluster": str(newest.path), "join": "", "peers": ""}
            return _added_worker_options(newest)
        if (outgrown := self._outgrown_cluster()) is not None and index not in outgrown.workers:
            return _added_worker_options(outgrown)
        if not given and not is_candidate:
            raise StartupError(
                f"{worker_name(self.name, index)} is not a member yet, but the host's other workers are. Add --join "
                "HOST:PORT with any member's peer address"
            )
        return given

    def _newest_cluster(self) -> _KnownCluster | None:
        """Return the host's newest cluster file. Older ones may have outdated members and secrets."""
        files = {}
        for folder in (self._path, *map(self.worker_path, _ALL_INDEXES)):
            with suppress(StartupError):  # A damaged file stops only its own worker.
                if cluster := read_cluster_file(folder / "cluster.json"):
                    files[folder / "cluster.json"] = cluster
        if not files:
            return None
        path = max(files, key=lambda path: files[path].ring.version)
        return self._with_own_workers(path, files[path].ring.members)

    def _outgrown_cluster(self) -> _KnownCluster | None:
        """Return the file of `--cluster`, if that is the only way in, and has some but not all of the workers."""
        configuration = self.configuration
        if configuration.join or configuration.peers or (file := given_cluster(configuration)) is None:
            return None
        known = self._with_own_workers(Path(configuration.cluster), file.ring.members)
        return known if known.workers and set(range(1, self.workers + 1)) - known.workers.keys() else None

    def _with_own_workers(self, path: Path, members: list[Member]) -> _KnownCluster:
        indexes = {worker_name(self.name, index): index for index in _ALL_INDEXES}
        indexes[self.name] = 1  # The ring has that name until the worker has announced its new one.
        return _KnownCluster(path, members, {indexes[one.name]: one for one in members if one.name in indexes})

    def _is_member(self, index: int) -> bool:
        # pathlib raises if a directory is unreadable, and that must stop only its own worker.
        return os.path.exists(self.worker_path(index) / "identity.json")  # noqa: PTH110


def _added_worker_options(cluster: _KnownCluster) -> dict[str, Any]:
    """Return the options with which a worker asks to join its host's cluster.

    It takes the other workers' labels from the ring. With another `host`, one machine could get two replicas of a key.
    """
    addresses = ",".join(dict.fromkeys(member.peer_address for member in cluster.members))
    sibling = next(iter(cluster.workers.values()), None)
    labels = {label: getattr(sibling, label) for label in ("host", "zone", "region", "weight")} if sibling else {}
    return {**labels, "cluster": str(cluster.path), "join": addresses, "added": True}


def _of_first_worker(addresses: Mapping[str, str], index: int) -> dict[str, str]:
    """Convert the addresses of the worker `index` to those of worker 1."""
    parsed = {kind: parse_address(address, kind) for kind, address in addresses.items()}
    return {kind: join_address(host, port - index + 1) for kind, (host, port) in parsed.items()}


def _worker_address(address: str, index: int, what: str) -> str:
    """Return the address of worker number `index`. Worker 1 has `address`, and the others have the following ports."""
    host, port = parse_address(address, what)
    if port + index - 1 > PORT_MAX:
        raise StartupError(
            f"{what} {address}: worker {index} would need port {port + index - 1}, above {PORT_MAX}. Choose a lower "
            "port"
        )
    return join_address(host, port + index - 1)


def _as_option(name: str, setting: Any) -> list[str]:
    """Convert a setting to options of `quorate start`: `grace_s` with the value 5 becomes --grace 5."""
    option = {"grace_s": "--grace", "http_hosts": "--http-host"}.get(name, "--" + name.replace("_", "-"))
    if isinstance(setting, bool):
        return [option] if setting else []
    if isinstance(setting, list):
        return [text for each in setting for text in (option, str(each))]
    return [option, str(setting)]
