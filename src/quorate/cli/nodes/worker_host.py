"""Runs a host with several workers (`quorate start --workers K`), and builds their command lines.

Each worker is an ordinary `quorate start` with its own name, directory and ports. This module decides their number,
which never changes, and their consecutive addresses. It also decides how a new directory becomes a member:

    a new host                          founds a cluster of its workers, as `quorate up` does
    --cluster FILE                      becomes the members n4.1, n4.2, … of that file, if the host is n4
    --join HOST:PORT                    each worker waits; `quorate join n4` adds all of them in one plan
    --peers HOST:PORT,…                 the workers of all these hosts, equally many on each, found a cluster
    a worker that lost its directory    resumes its identity from the other workers' cluster file, and is refilled

The last rule takes precedence over --join, because a service repeats the same command at every start.

Workers cannot share a port through `SO_REUSEPORT`, because clients must be able to address a key's replica.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import socket
import sys
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from quorate.base.errors import StartupError
from quorate.base.plain_text import quote_shell_word
from quorate.cli.nodes.supervisor import Child, NodeSpec, Supervisor, program_name
from quorate.cli.output.hosts import host_lines
from quorate.metadata.workers import worker_name
from quorate.net.address import PORT_MAX, join_address
from quorate.server.addresses import parse_address
from quorate.server.cluster.cluster_file import mark_served, read_cluster_file, write_cluster_file
from quorate.server.cluster.identity import (
    NAME_DEFAULT,
    addresses_of_new_node,
    empty_directory_error,
    given_cluster,
    make_cluster,
    refuse_new_cluster_if_used,
)
from quorate.server.configuration import NAME_LENGTH_MAX, NodeConfiguration
from quorate.server.directory.data_directory import (
    DataDirectory,
    HostFile,
    read_host_file,
    refuse_newer,
    set_private_umask,
    write_host_file,
)
from quorate.server.network.client_ports import bind
from quorate.server.settings.own_addresses import with_derived_addresses

PORT_KINDS = ("client", "http", "peer")
_UNINHERITED_SETTINGS = frozenset(
    {"name", "data", "workers", "cluster", "join", "peers", "new_cluster", "password", "secret"}
    | {f"{kind}_{what}" for kind in PORT_KINDS for what in ("listen", "advertise")}
)
"""Settings that are not copied to a worker's command line, because they differ for each worker or are secret."""


def has_workers(configuration: NodeConfiguration) -> bool:
    """True if the host runs several workers. Raises `StartupError` if `workers=1` contradicts its data directory."""
    known = read_host_file(Path(configuration.data)) if configuration.data else None
    if known is not None and configuration.workers == 1:
        raise _worker_count_error(Path(configuration.data), known.name, known.workers)
    return known is not None or configuration.workers > 1


def run_host(configuration: NodeConfiguration, config_path: Path | None, flags: Mapping[str, Any]) -> int:
    """Run the workers until they are stopped, and return the exit code. `flags` has the settings from the command
    line."""
    if not configuration.data:
        raise StartupError("a host with workers needs a data directory. Add --data DIR")
    set_private_umask()
    refuse_newer(Path(configuration.data))
    with closing(DataDirectory.open(Path(configuration.data))) as directory:
        host = WorkerHost(directory, configuration, config_path, flags)
        host.prepare()
        secrets = {f"QUORATE_{name.upper()}": flags[name] for name in ("password", "secret") if flags.get(name)}
        announcers, log_format = (host.announce, host.announce_waiting), configuration.log_format
        supervisor = Supervisor(host.specs(), "worker", {**os.environ, **secrets}, *announcers, log_format=log_format)
        return asyncio.run(supervisor.run())


@dataclass(repr=False)
class WorkerHost:
    """The workers of one host. This process must hold the lock of their common data directory."""

    directory: DataDirectory
    configuration: NodeConfiguration
    config_path: Path | None
    flags: Mapping[str, Any]

    def __post_init__(self) -> None:
        self._path = self.directory.path
        self.name, self.workers = self.configuration.name, self.configuration.workers
        self.configuration = with_derived_addresses(self.configuration, is_new=read_host_file(self._path) is None)

    def prepare(self) -> None:
        """Determine the workers, and record them if the host is new. Raises `StartupError`."""
        known = read_host_file(self._path)
        if known is None:
            self._set_up_new_host()
        else:
            self._resume_known_host(known)
        founds = self._must_found_cluster()
        if founds and not (self.configuration.new_cluster or self.directory.made):
            raise empty_directory_error(self._path)
        if self.configuration.new_cluster:
            refuse_new_cluster_if_used(self.directory, not founds)
        if known is None:
            write_host_file(self._path, self.name, self.workers)
        if founds:
            self._write_new_cluster_file()

    def specs(self) -> list[NodeSpec]:
        """Return a description of each worker's process for the supervisor."""
        specs = []
        for index in range(1, self.workers + 1):
            options = self.options(index)
            command = [sys.executable, "-m", "quorate.cli.main", "start", *options, "--attached"]
            restart = shlex.join([program_name(), "start", *options])
            specs.append(NodeSpec(worker_name(self.name, index), command, self._worker_path(index), restart))
        return specs

    def options(self, index: int) -> list[str]:
        """Return the options of `quorate start` for the worker `index`."""
        options = ["--name", worker_name(self.name, index), "--data", str(self._worker_path(index)), "--workers", "1"]
        if self.config_path is not None:
            options += ["--config", str(self.config_path)]
        for name, setting in self.flags.items():
            if name not in _UNINHERITED_SETTINGS and setting is not None:
                options += _as_option(name, setting)
        for name, text in {**self._worker_addresses(index), **self._membership_options(index)}.items():
            options += _as_option(name, text)
        return options

    def announce(self, children: list[Child]) -> None:
        """Print the workers' addresses on stderr."""
        mark_served(self.directory.cluster_path)
        (line,) = host_lines([(self.name, [child.listen for child in children])])
        self._print_notice(f"{line}  ({len(children)} of {self.workers} workers)", "ready")

    def announce_waiting(self, children: list[Child]) -> None:
        names = ", ".join(child.spec.name for child in children)
        command = f"{program_name()} join {quote_shell_word(self.name)} --node {children[0].join_address}"
        self._print_notice(f"{names}: to add them all to the cluster in one step, run: {command}", "waiting")

    def _print_notice(self, text: str, what: str) -> None:
        if self.configuration.log_format == "text":
            click.echo(click.style(f"{what}: ", bold=True) + text, err=True)

    def _set_up_new_host(self) -> None:
        """Set up a new directory for this host's workers, after checking that it can be used for that."""
        if self.directory.identity() is not None or self.directory.candidate() is not None:
            raise StartupError(
                f"{self._path} is the data directory of one node, which cannot be split among workers: leave "
                "--workers out to resume it, or start a host with another name and an empty --data, and then run "
                "`quorate replace`"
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
        if Path(self.name).name != self.name or len(worker_name(self.name, self.workers)) > NAME_LENGTH_MAX:
            raise StartupError(
                f"'{self.name}' is not a valid host name. It must be usable as a directory name, and its workers' "
                f"names can have at most {NAME_LENGTH_MAX} characters"
            )
        self._check_ports()

    def _resume_known_host(self, known: HostFile) -> None:
        if self.workers not in (0, known.workers):
            raise _worker_count_error(self._path, known.name, known.workers)
        if self.name not in ("", known.name):
            raise StartupError(
                f"data directory {self._path} belongs to the workers of {known.name}, not to those of {self.name}; "
                "give each host its own --data directory"
            )
        self.name, self.workers = known.name, known.workers

    def _must_found_cluster(self) -> bool:
        """True if the workers must found a new cluster, because no option or file names an existing one."""
        configuration = self.configuration
        if configuration.join or configuration.peers or configuration.cluster or self.directory.cluster_path.exists():
            return False
        names = ("identity.json", "candidate.json", "cluster.json")
        paths = [self._worker_path(index) / name for index in range(1, self.workers + 1) for name in names]
        return not any(path.exists() for path in paths)

    def _write_new_cluster_file(self) -> None:
        _, told = self._first_worker_addresses()
        nodes = [
            (worker_name(self.name, index), {kind: _worker_address(told[kind], index, kind) for kind in PORT_KINDS})
            for index in range(1, self.workers + 1)
        ]
        write_cluster_file(self.directory.cluster_path, make_cluster(self.configuration, nodes))

    def _check_ports(self) -> None:
        """Raise `StartupError` unless the ports of all workers are distinct and free."""
        listen, _ = self._first_worker_addresses()
        taken: dict[str, str] = {}
        for index in range(1, self.workers + 1):
            for kind in PORT_KINDS:
                address = _worker_address(listen[kind], index, kind)
                if address in taken:
                    raise StartupError(
                        f"{taken[address]} and {kind}_listen would both use {address}: {self.workers} workers need "
                        f"that many consecutive ports of each kind. Choose ports that are at least {self.workers} "
                        "apart"
                    )
                taken[address] = f"{kind}_listen"
                if not self.configuration.cluster or self.configuration.join:
                    bind(address, kind).close()

    def _first_worker_addresses(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return the addresses on which a new host's first worker listens, and those that it advertises."""
        cluster = given_cluster(self.configuration)
        return addresses_of_new_node(
            self.configuration, self.configuration.password or (cluster.password if cluster else "")
        )

    def _worker_addresses(self, index: int) -> dict[str, str]:
        configuration = self.configuration
        given = {
            f"{kind}_{what}": getattr(configuration, f"{kind}_{what}")
            for kind in PORT_KINDS
            for what in ("listen", "advertise")
        }
        if self._membership_options(index).get("join") and not self._is_member(index):
            listen, _ = self._first_worker_addresses()
            given |= {f"{kind}_listen": listen[kind] for kind in PORT_KINDS}
        return {name: _worker_address(text, index, name) for name, text in given.items() if text}

    def _membership_options(self, index: int) -> dict[str, str]:
        """Return the options by which the worker `index` becomes a member, following the table at the top of this
        module."""
        path, configuration = self._worker_path(index), self.configuration
        joins = {"join": ",".join(configuration.join)} if configuration.join else {}
        if configuration.peers:
            workers = range(1, self.workers + 1)
            joins = {
                "peers": ",".join(
                    _worker_address(peer, worker, "peers") for peer in configuration.peers for worker in workers
                )
            }
        given = {"cluster": configuration.cluster} if configuration.cluster else {}
        if self._is_member(index):
            kept = {"cluster": str(self.directory.cluster_path)} if self.directory.cluster_path.exists() else {}
            return {**kept, **given, **joins}
        if not (path / "candidate.json").exists():
            name = worker_name(self.name, index)
            if (known_by := self._member_cluster_file(name)) is not None:
                # The empty strings override `join` and `peers` in the configuration file.
                return {"cluster": str(known_by), "join": "", "peers": ""}
            if not joins and not given:
                raise StartupError(
                    f"{name} is not a member yet, but the host's other workers are. Add --join HOST:PORT with any "
                    "member's peer address"
                )
        return {**given, **joins}

    def _member_cluster_file(self, name: str) -> Path | None:
        """Return the host's newest cluster file that lists the member `name`. Older ones may have outdated secrets."""
        paths = [self.directory.cluster_path]
        paths += [self._worker_path(index) / "cluster.json" for index in range(1, self.workers + 1)]
        versions = {
            path: cluster.ring.version
            for path in paths
            if (cluster := read_cluster_file(path)) and any(member.name == name for member in cluster.ring.members)
        }
        return max(versions, key=versions.__getitem__, default=None)

    def _is_member(self, index: int) -> bool:
        return (self._worker_path(index) / "identity.json").exists()

    def _worker_path(self, index: int) -> Path:
        return self._path / worker_name(self.name, index)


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
    if setting is True:
        return [option]
    if isinstance(setting, list):
        return [text for each in setting for text in (option, str(each))]
    return [option, str(setting)]


def _worker_count_error(path: Path, name: str, workers: int) -> StartupError:
    return StartupError(
        f"{path} holds the {workers} workers of {name}, and their number cannot be changed in place: leave --workers "
        "out to resume them. To change the number, start a host with another name and an empty --data, and then run "
        f"`quorate replace {quote_shell_word(name)} --by NAME`"
    )
