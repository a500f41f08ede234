"""The nodes that were added to a cluster of `quorate up` while it ran.

The cluster file lists only the founders. DIR/added.json gives each further node the number from which its ports follow,
so that the next `quorate up` resumes it too.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from quorate._process import quorate_command
from quorate.base.errors import StartupError
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.cli.nodes.supervisor import NodeSpec, program_name
from quorate.metadata.workers import named_hosts
from quorate.net.address import join_address, split_address
from quorate.server.directory.data_directory import erase_node, read_retirement
from quorate.server.directory.json_files import raise_os_errors_as, read_as, write_document
from quorate.server.network.client_ports import check_addresses_free


@dataclass
class AddedNodes:
    """The added nodes of the cluster in `path`."""

    path: Path
    founders: Sequence[Member]
    processes_max: int

    def members(self) -> list[NodeSpec]:
        """Return the nodes that have joined, and have not left."""
        return [self._spec(name, number) for name, number in self._read().items() if self._is_member(name)]

    def add(self, name: str) -> NodeSpec:
        """Record a node that is about to start for the first time. Raises `StartupError`."""
        numbers = self._read()
        if not re.fullmatch(r"n[1-9][0-9]?", name):
            raise StartupError("a new node needs a name such as n4")
        is_foreign = name not in numbers and (self.path / name).exists()
        if is_foreign or name in dict(named_hosts(self.founders)) or self._is_member(name):
            raise StartupError(f"{name} already exists. Choose another name")
        number = numbers.setdefault(name, max([len(self.founders), *numbers.values()]) + 1)
        if number > self.processes_max:
            raise StartupError(f"`quorate up` runs at most {self.processes_max} processes")
        check_addresses_free(self._addresses(number))
        if read_retirement(self.path / name) is not None:
            erase_node(self.path / name)
        with raise_os_errors_as(StartupError, f"cannot write {self._file}"):
            write_document(self._file, numbers)
        return self._spec(name, number)

    @property
    def _file(self) -> Path:
        return self.path / "added.json"

    def _read(self) -> dict[str, int]:
        remedy = "delete it, and start the added nodes with `quorate start`"
        return read_as(self._file, dict[str, int], "the list of added nodes", remedy) or {}

    def _is_member(self, name: str) -> bool:
        return (self.path / name / "identity.json").exists() and read_retirement(self.path / name) is None

    def _addresses(self, number: int) -> dict[str, str]:
        first = self.founders[0]
        ports = {"client": first.client_address, "http": first.http_address, "peer": first.peer_address}
        parts = {kind: split_address(address) for kind, address in ports.items()}
        return {kind: join_address(host, port + number - 1) for kind, (host, port) in parts.items()}

    def _spec(self, name: str, number: int) -> NodeSpec:
        data = self.path / name
        options = ["--name", name, "--data", str(data), "--cluster", str(self.path / "cluster.json")]
        options += ["--join", ",".join(member.peer_address for member in self.founders)]
        for kind, address in self._addresses(number).items():
            options += [f"--{kind}-listen", address]
        restart = f"{program_name()} start {' '.join(map(quote_shell_word, options))}"
        return NodeSpec(name, quorate_command("start", *options, "--attached"), data, restart)
