"""The trial of transactions: the simulator's clients and checks, on real processes that are killed, paused and cut off.

The trial makes three changes, evenly spaced among the faults: a disk is wiped, a sixth node joins, and a node leaves.
The faults continue during the join and the leave.

`quorate backup` runs during the faults. In the end each backup is restored and checked like the cluster itself: the
first as a whole into a new cluster, and the others bucket by bucket under new names.
"""

import asyncio
import json
import os
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate._process import quorate_command
from quorate.base.errors import Unavailable
from quorate_testing.processes import WAIT_S
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.transactions.dialogue import BUCKETS, Dialogue, Table
from quorate_testing.sim.transactions.scenarios import all_scenarios
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.cluster import NODES, RealCluster, RealNode, TrialError
from quorate_testing.trials.dialogues import run_dialogue
from quorate_testing.trials.healing import wait_filled
from quorate_testing.trials.namespaces import Namespaces
from quorate_testing.trials.workload import now_us

BACKUP_COUNT: Final = 4
CHANGES: Final = ("wipe", "join", "leave")
"""The membership changes that the trial makes."""
FAULTS_DURING_CHANGE_MAX: Final = 10
"""After this many faults, the trial waits for the change, which may never finish while nodes keep failing."""
THINK_TIME_MEAN_S: Final = 0.04
RETRY_S: Final = 0.5


class TransactionTrial:
    """One trial of transactions. `table` has the outcomes and violations, and `faults` counts the faults and changes
    by kind.
    """

    def __init__(self, folder: Path, new_cluster: Callable[[Path], RealCluster], seed: int, clients: int) -> None:
        self._folder = folder
        self._new_cluster = new_cluster
        self._cluster = new_cluster(folder / "original")
        streams, began_us = Streams(seed), now_us()
        self._rng = streams.stream("nemesis")
        self._clients = [streams.stream("client", number) for number in range(clients)]
        self.table = Table(lambda: now_us() - began_us)
        self._weighted_scenarios = all_scenarios(self.table)
        self._scenarios = list(dict.fromkeys(self._weighted_scenarios))
        self._issuing = True
        self._backups: list[tuple[Path, int]] = []
        """The folder and start time of each backup."""
        self._leaving_node: RealNode | None = None
        self.faults = Counter[str]()

    @property
    def cycles(self) -> int:
        return sum(count for kind, count in self.faults.items() if kind not in CHANGES)

    async def run(self, network: Namespaces, cycles: int, say: Callable[[str], None]) -> None:
        """Run the trial. Raises `TrialError` if it cannot reach a verdict."""
        try:
            await self._start_and_set_up()
            await self._run_under_faults(network, cycles, say)
            say("reading all keys")
            await self._audit_scenarios(self.table)
            say("restoring the backups")
            await self._restore_all()
        finally:
            await self._cluster.close()

    async def _start_and_set_up(self) -> None:
        cluster = self._cluster
        await cluster.start_all()
        for bucket, more in zip(BUCKETS, ([], ["placement=together"]), strict=True):
            await ask(cluster.addresses()[0], cluster.password, "KV.BUCKET", bucket, "conflicts=none", *more)
        await ask(cluster.addresses()[0], cluster.password, "CONFIG", "SET", "as_redis", "yes")
        for scenario in self._scenarios:
            if not await run_dialogue(cluster.addresses()[0], cluster.password, scenario.set_up()):
                raise TrialError(f"a healthy cluster failed to write {scenario.keys}")

    async def _run_under_faults(self, network: Namespaces, cycles: int, say: Callable[[str], None]) -> None:
        clients = [asyncio.create_task(self._run_client(rng)) for rng in self._clients]
        backups: list[asyncio.Task[None]] = []
        changes: list[asyncio.Task[None]] = []
        try:
            for cycle in range(cycles):
                due = [kind for quarter, kind in enumerate(CHANGES, 1) if cycle == quarter * cycles // 4]
                if cycle % FAULTS_DURING_CHANGE_MAX == 0:
                    await asyncio.gather(*changes)
                for kind in due:
                    await asyncio.gather(*changes)
                    await self._cluster.start_all()
                    if kind == "wipe":
                        await self._wipe_node()
                    else:
                        changes.append(
                            asyncio.create_task(self._join_node() if kind == "join" else self._remove_node())
                        )
                if cycle * BACKUP_COUNT // cycles >= len(backups) and all(backup.done() for backup in backups):
                    backups.append(asyncio.create_task(self._back_up(self._folder / f"backup{len(backups)}")))
                await self._inject_fault(network)
                say("under faults")
            await asyncio.gather(*changes)
            await self._cluster.start_all()
            await asyncio.gather(*backups)
            self._issuing = False
            await asyncio.gather(*clients)
        finally:
            for task in (*clients, *backups, *changes):
                task.cancel()
            await asyncio.gather(*clients, *backups, *changes, return_exceptions=True)

    async def _run_client(self, rng: SeededRng) -> None:
        cluster = self._cluster
        while self._issuing:
            await asyncio.sleep(rng.exponential(THINK_TIME_MEAN_S))
            with suppress(Unavailable):
                await run_dialogue(
                    rng.choice(cluster.addresses()),
                    cluster.password,
                    rng.choice(self._weighted_scenarios).take_turn(rng),
                )

    async def _inject_fault(self, network: Namespaces) -> None:
        """Inject one fault. A node may still be restarting from the previous one."""
        rng = self._rng
        await asyncio.sleep(rng.uniform(0.05, 0.5))
        # The node that is leaving exits on its own.
        nodes = [node for node in self._cluster.nodes.values() if node is not self._leaving_node]
        starting = [node for node in nodes if not node.ready]
        for node in starting[1:]:
            await node.wait_ready()
        kind = rng.choice(("kill", "pause", "partition"))
        victims = rng.sample([node for node in nodes if node.ready], 2 if rng.chance(0.25) else 1)
        lasts_s = fault_length_ms(rng) / 1000
        if kind == "kill":
            for node in victims:
                await node.kill()
                await node.start()
        elif kind == "pause":
            for node in victims:
                node.pause()
            await asyncio.sleep(lasts_s)
            for node in victims:
                node.resume()
        else:
            await network.split([node.number for node in victims])
            await asyncio.sleep(lasts_s)
            await network.heal()
        self.faults[kind] += 1

    async def _wipe_node(self) -> None:
        cluster = self._cluster
        node = self._rng.choice(list(cluster.nodes.values()))
        await cluster.wipe(node)
        await cluster.start_all()
        await wait_filled(cluster, node)
        self.faults["wipe"] += 1

    async def _join_node(self) -> None:
        node = self._cluster.add_candidate()
        await node.start()
        await self._change_membership("join", node, lambda: node.ready)
        self.faults["join"] += 1

    async def _remove_node(self) -> None:
        node = self._leaving_node = self._cluster.nodes[1 + self._rng.below(NODES)]
        await self._change_membership("leave", node, lambda: not node.running)
        if code := await node.wait_ended():
            raise TrialError(f"{node.name} left the cluster, but exited with code {code}:\n{node.log_tail()}")
        del self._cluster.nodes[node.number]
        self.faults["leave"] += 1

    async def _change_membership(self, command: str, node: RealNode, took_effect: Callable[[], bool]) -> None:
        """Repeat a command until it succeeds or `took_effect` is true, because a fault may have lost only its reply."""
        deadline = time.monotonic() + WAIT_S
        while True:
            code, _, errors = await self._run_quorate(command, node.name, "--yes")
            if not code or took_effect():
                return
            self.table.count(f"{command}s refused")
            if time.monotonic() > deadline:
                raise TrialError(f"{node.name} cannot {command}: {errors}")
            await asyncio.sleep(RETRY_S)

    async def _back_up(self, folder: Path) -> None:
        """Try until a backup reports that it has every acknowledged write."""
        deadline, attempt = time.monotonic() + 2 * WAIT_S, 0
        while True:
            attempt += 1
            began_us, path = self.table.now_us(), folder / str(attempt)
            _, output, errors = await self._run_quorate("backup", str(path), "--json")
            if output and json.loads(output).get("covered"):
                self._backups.append((path, began_us))
                return
            self.table.count("backups refused")
            if time.monotonic() > deadline:
                raise TrialError(f"no backup succeeded: {output} {errors}")
            await asyncio.sleep(RETRY_S)

    async def _restore_all(self) -> None:
        for number, (path, began_us) in enumerate(self._backups[1:]):
            for bucket in BUCKETS:  # Restoring one bucket splits the transactions that span both.
                target = f"{bucket}{number}"
                await self._restore(path, "--bucket", bucket, "--as", target, "--accept-partial-transactions")
            await self._audit_backup(began_us, str(number))
        await self._cluster.stop_all()
        self._cluster = self._new_cluster(self._folder / "restored")
        await self._cluster.start_all()
        await self._restore(self._backups[0][0])
        await self._audit_backup(self._backups[0][1], "")
        await self._cluster.stop_all()

    async def _restore(self, path: Path, *options: str) -> None:
        code, _, errors = await self._run_quorate("restore", str(path), *options)
        if code:
            raise TrialError(f"the restore of {path} has failed: {errors}")

    async def _audit_backup(self, began_us: int, suffix: str) -> None:
        table = Table(self.table.now_us, began_us)
        await self._audit_scenarios(table, suffix)
        self.table.violations += table.violations
        self.table.count("backups restored")

    async def _audit_scenarios(self, table: Table, suffix: str = "") -> None:
        deadline = time.monotonic() + WAIT_S
        for scenario in self._scenarios:
            while not await self._ask_any_node(scenario.audit(table), suffix):
                if time.monotonic() > deadline:
                    raise TrialError(f"{scenario.keys[:3]} cannot be read")
                await asyncio.sleep(RETRY_S)

    async def _ask_any_node(self, dialogue: Dialogue[bool], suffix: str) -> bool:
        cluster = self._cluster
        with suppress(Unavailable):
            return await run_dialogue(self._rng.choice(cluster.addresses()), cluster.password, dialogue, suffix)
        return False

    async def _run_quorate(self, *arguments: str) -> tuple[int, str, str]:
        """Run a `quorate` command, and return (exit code, stdout, stderr)."""
        cluster = self._cluster
        process = await asyncio.create_subprocess_exec(
            *quorate_command(*arguments, "--node", self._rng.choice(cluster.addresses())),
            env={**os.environ, "QUORATE_PASSWORD": cluster.password},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            output, errors = await asyncio.wait_for(process.communicate(), 2 * WAIT_S)
        except TimeoutError:
            raise TrialError(f"`quorate {arguments[0]}` did not end within {2 * WAIT_S:g} s") from None
        finally:
            if process.returncode is None:
                process.kill()
        return await process.wait(), output.decode(), errors.decode()
