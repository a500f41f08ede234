"""Runs a host's workers (`quorate start --workers`), and restarts those that exit or hang.

Restarts back off, and never give up, because the cause may pass. The host's readiness and metrics report a worker that
keeps failing (`server.host.health`). But if no worker can start at all, the configuration is usually wrong, and the
host exits with an error.

SIGHUP applies a changed number of workers, and is then passed on to them.
"""

import asyncio
import logging
import os
import signal
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from quorate._platform import allow_open_files, processor_ticks
from quorate.base.errors import StartupError
from quorate.base.limits import CLIENT_CONNECTIONS_MAX
from quorate.base.plain_text import quote_shell_word
from quorate.cli.nodes.forked_node import ForkedNode, can_fork, prepare_forks
from quorate.cli.nodes.supervisor import Child, Supervisor, describe_exit, program_name
from quorate.cli.nodes.worker_host import WorkerHost
from quorate.cli.output.hosts import host_lines
from quorate.metadata.workers import worker_name
from quorate.server.cluster.cluster_file import mark_served
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, refuse_newer, set_private_umask
from quorate.server.host.gateway import Gateway
from quorate.server.host.health import WorkerHealth
from quorate.server.network.certificates import ClientTls
from quorate.server.runtime.output import configure_node_log

log = logging.getLogger("quorate.cli.supervisor")


def run_host(configuration: NodeConfiguration, config_path: Path | None, flags: Mapping[str, Any]) -> int:
    """Run the workers until they are stopped, and return the exit code. `flags` has the settings from the command
    line."""
    set_private_umask()
    refuse_newer(Path(configuration.data))
    # Connections that are queued for workers count against this limit.
    allow_open_files(CLIENT_CONNECTIONS_MAX)
    tls = ClientTls.from_configuration(configuration)
    configure_node_log(configuration, configuration.name, attached=False)
    with closing(DataDirectory.open(Path(configuration.data))) as directory:
        host = WorkerHost(directory, configuration, config_path, flags)
        host.prepare()
        if host.worker_path(1) == directory.path:
            directory.close()  # The first worker needs this lock, and then keeps other processes out.
        prepare_forks()
        return asyncio.run(HostSupervisor(host, Gateway(host.shared_addresses, host.with_admin_port, tls)).run())


class HostSupervisor(Supervisor):
    def __init__(self, host: WorkerHost, gateway: Gateway) -> None:
        secrets = {f"QUORATE_{name.upper()}": text for name in ("password", "secret") if (text := host.flags.get(name))}
        announcers = (self._announce_ready, self._announce_waiting)
        log_format = host.configuration.log_format
        super().__init__(host.specs(), "worker", {**os.environ, **secrets}, *announcers, log_format=log_format)
        self._host = host
        self._gateway = gateway
        self._indexes = host.indexes()
        """The workers that the host should have, including those that have left."""
        self._stopping = asyncio.Event()
        self._processor_ticks: dict[str, int | None] = {}
        self._forks_left = 0
        gateway.on_progress.append(self._add_former_members)

    async def run(self) -> int:
        async with self._gateway.serving(), asyncio.TaskGroup() as group:
            watching = group.create_task(self._watch_workers())
            code = await super().run()
            watching.cancel()
        return code

    async def _start_all(self) -> None:
        self._forks_left = len(self.nodes_to_start())
        self._add_missing_workers()

    async def _spawn(self, command: list[str], descriptors: tuple[int, ...]) -> asyncio.subprocess.Process | ForkedNode:
        """Fork the first processes. Later ones get a new interpreter, because the package may have been upgraded."""
        if not self._forks_left or not can_fork():
            return await super()._spawn(command, descriptors)
        self._forks_left -= 1
        return await ForkedNode.start(command[command.index("start") :], descriptors, self.environment)

    def _has_nodes(self) -> bool:
        return bool(self._gateway.workers)

    def _are_all_connected(self) -> bool:
        are_connected = self._gateway.workers.keys() <= self._children.keys() and super()._are_all_connected()
        return are_connected and not all(child.has_left for child in self._running_children())

    def _add_missing_workers(self) -> None:
        for index in self._indexes:
            name = worker_name(self._host.name, index)
            if name not in self._gateway.workers and not self._host.is_retired(index):
                needs_join = self._host.needs_join(index)
                is_spare = self._host.configuration.spare and not needs_join
                self._gateway.workers[name] = WorkerHealth(name, is_joining=needs_join, is_spare=is_spare)
                self._group.create_task(self._keep_running(index, self._gateway.workers[name]))
        higher = [index for index in self._indexes if index > self._host.workers]
        if surplus := [worker_name(self._host.name, index) for index in higher if not self._host.needs_join(index)]:
            command = " ".join([program_name(), "leave", *map(quote_shell_word, surplus)])
            log.warning("to apply workers = %d, run `%s`. Until then, all keep running", self._host.workers, command)

    def _add_former_members(self) -> None:
        """Start the members that a host with an empty disk finds in the ring (`server.cluster.returning_host`)."""
        found = [index for index in self._host.indexes() if index not in self._indexes]
        if not found or self._stopping.is_set():
            return
        log.info("starting %d more workers, which are members of the cluster", len(found))
        self._indexes += found
        self._forks_left += len(found)
        with suppress(StartupError):  # The next start finds them in the ring again.
            self._host.adopt_members(max(self._indexes))
        self._add_missing_workers()

    async def _keep_running(self, index: int, worker: WorkerHealth) -> None:
        """Run a worker's process again and again, until the host stops or no longer has that worker."""
        while not self._stopping.is_set() and index in self._indexes:
            outcome = await self._run_once(index, worker.name)
            if self._stopping.is_set() or index not in self._indexes:
                break
            delay_s = worker.on_exit()
            # A removed worker gets a few more starts, to hand over its last data.
            has_left = self._host.is_retired(index) or (
                worker.name in self._children and self._children[worker.name].withholds
            )
            if has_left or (worker.keeps_exiting and self._host.was_removed(index)):
                log.info("%s is not a member of the cluster, and stays stopped", worker.name)
                break
            if self._cannot_start():
                self._stopping.set()
                self._kill_all()
                break
            log.error("%s %s; restarting it in %g s", worker.name, outcome, delay_s)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), delay_s)
        del self._gateway.workers[worker.name]
        self._changed.set()

    async def _run_once(self, index: int, name: str) -> str:
        """Run a worker's process until it ends, and describe how it has ended."""
        try:
            await self._start(self._host.spec(index, await self._gateway.connect(name)))
            child = self._children[name]
            if self._stopping.is_set() or index not in self._indexes:  # That has changed while the process started.
                child.send_signal(signal.SIGTERM)
            await child.ended.wait()
        except (OSError, StartupError) as error:
            return f"did not start ({error})"
        finally:
            self._gateway.disconnect(name)
        if child.ready or child.join_address:
            self._host.served.add(index)
        return f"ended ({describe_exit(child.process.returncode or 0)})"

    def _cannot_start(self) -> bool:
        """True if every worker has failed, and none has ever got through its start."""
        if self._host.served or any(child.ready or child.join_address for child in self._running_children()):
            return False
        return all(worker.exits for worker in self._gateway.workers.values())

    def _report_end(self, child: Child, code: int) -> None:
        self._print_event("exited", name=child.spec.name, exit_code=code)

    async def _watch_workers(self) -> None:
        while True:
            running = {child.spec.name: child for child in self._running_children()}
            for name, worker in self._gateway.workers.items():
                child = running.get(name)
                worker.tick(is_stalled=child is not None and not worker.is_serving and self._is_stalled(child))
                if child is not None and child.join_address and not worker.was_ready:
                    worker.is_joining = True
                if child is not None and worker.is_hung:
                    log.error("%s has stopped responding, and is killed", name)
                    worker.on_stopping()
                    child.send_signal(signal.SIGKILL)
            self._gateway.tick()
            await asyncio.sleep(1)

    def _is_stalled(self, child: Child) -> bool:
        """True if the process has used no processor time since the last call."""
        before = self._processor_ticks.get(child.spec.name)
        self._processor_ticks[child.spec.name] = processor_ticks(child.process.pid)
        return before is not None and before == self._processor_ticks[child.spec.name]

    def _on_stop_signal(self) -> None:
        self._stopping.set()
        self._gateway.stop()
        super()._on_stop_signal()

    def _on_hangup(self, terminal_closed: bool) -> None:
        if not terminal_closed and not self._stopping.is_set():
            self._apply_worker_count()
        super()._on_hangup(terminal_closed)

    def _apply_worker_count(self) -> None:
        try:
            self._host.reload()
        except StartupError as error:
            log.error("the number of workers was not changed: %s", error)
            return
        if self._host.config_path:
            self._gateway.ledger.on_reload()
        log.info("the host is set to %d workers", self._host.workers)
        self._indexes = self._host.indexes()
        wanted = {worker_name(self._host.name, index) for index in self._indexes}
        for child in self._running_children():
            if child.spec.name not in wanted and not child.ready:
                child.send_signal(signal.SIGTERM)
        self._add_missing_workers()

    def _announce_ready(self, children: list[Child]) -> None:
        mark_served(self._host.directory.cluster_path)
        (line,) = host_lines([(self._host.name, [child.listen for child in children])])
        self._announce("ready", f"{line}  ({len(children)} of {len(self._gateway.workers)} workers)")
        for kind, address in self._host.shared_addresses.items():
            self._announce("ready", f"all workers share {address} for {'HTTP' if kind == 'http' else 'Redis clients'}")

    def _announce_waiting(self, children: list[Child]) -> None:
        names = ", ".join(child.spec.name for child in children)
        if self._host.configuration.spare and not self._host.needs_join(self._indexes[-1]):
            self._announce("waiting", f"{self._host.name} is a spare; see `{program_name()} auto-replace`")
            return
        command = f"{program_name()} join {quote_shell_word(self._host.name)} --node {children[0].join_address}"
        self._announce("waiting", f"{names}: to add them all to the cluster in one step, run: {command}")

    def _announce(self, what: str, text: str) -> None:
        if self.log_format == "text":
            self._print_notice(f"{what}: {text}", "green" if what == "ready" else "yellow")
