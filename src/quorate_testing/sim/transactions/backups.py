"""Takes a backup of a simulated cluster under load and faults, in the stages of `quorate backup`."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.interface.backups.coverage import replication_of, uncovered_partitions
from quorate.interface.backups.merged_records import StoredRecord, merged_records
from quorate.node.node import Node
from quorate.storage.envelope import unpack
from quorate.values.collections.merge import synced
from quorate.values.intent_types import KeyName
from quorate.values.pages.page_set import PageSet
from quorate.values.transactions import intents
from quorate_testing.sim.cluster.cluster import Cluster, Machine
from quorate_testing.sim.faults.context import FaultContext, FaultInstance

COPY_SPREADS_MS: Final = (5.0, 50.0, 400.0)
"""Possible maximum spreads between the moments at which the nodes copy their stores."""
DRAIN_LIMIT_MS: Final = 1_200
Step = Callable[[int, Callable[[object], None]], None]


class Backup(NamedTuple):
    began_us: int
    bodies: dict[KeyName, bytes]
    """The merged records, with their intents."""
    pages: PageSet

    def restored_records(self, bucket: str) -> list[tuple[bytes, bytes]]:
        """Return (key, body) of a bucket's records, as `quorate restore` sends them."""
        return [
            (key, intents.resolve_for_restore(key, body, self.bodies.get, self.pages))
            for (of_bucket, key), body in self.bodies.items()
            if of_bucket == bucket.encode()
        ]


class BackupRun:
    """One attempt at a backup. `backup` stays None if the command would have reported that writes may be missing."""

    def __init__(self, scene: FaultContext, act: FaultInstance) -> None:
        self._fault_context = scene
        self._action = act
        self._cluster = cluster = scene.cluster
        self._began_us = cluster.loop.now_us
        self._ring = cluster.rings.newest.metadata
        self._nodes: dict[int, Node] = {
            number: machine.node
            for number in cluster.awaited_members()
            if (machine := cluster.machines[number]).node is not None and _can_copy(cluster, machine)
        }
        self._records_by_member: dict[int, list[StoredRecord]] = {}
        self._missing_partitions: dict[int, list[int]] = {}
        self._nodes_draining = len(self._nodes)
        self.backup: Backup | None = None
        scene.trace_action(act, "backup", f"begins on {[*self._nodes]}")
        for number, node in self._nodes.items():
            self._run_at(number, 0.0, lambda node=node: node.consensus.backup_pause.drain(self._on_drained))  # type: ignore[misc]
        self._timeout = cluster.loop.after_ms(DRAIN_LIMIT_MS, self._freeze_nodes)

    def _run_at(self, number: int, delay_ms: float, step: Callable[[], None]) -> None:
        """Run `step` on a node after `delay_ms`. If the node is then down or paused, leave it out of the backup."""

        def do() -> None:
            machine = self._cluster.machines[number]
            if machine.node is self._nodes.get(number) and _can_copy(self._cluster, machine):
                step()
            else:
                self._nodes.pop(number, None)

        self._cluster.loop.after_ms(delay_ms, do)

    def _on_drained(self, _: None) -> None:
        self._nodes_draining -= 1
        if not self._nodes_draining and self._timeout.callback is not None:
            self._timeout.cancel()
            self._freeze_nodes()

    def _freeze_nodes(self) -> None:
        rng = self._action.rng
        spread_ms = rng.choice(COPY_SPREADS_MS)
        self._run_stage(
            lambda number, done: self._nodes[number].consensus.backup_pause.freeze(done),
            1.0,
            partial(self._seal_and_copy_stores, spread_ms),
        )

    def _seal_and_copy_stores(self, spread_ms: float) -> None:
        def seal(number: int, done: Callable[[object], None]) -> None:
            self._nodes[number].consensus.backup_pause.seal(partial(self._copy_store, number, done))

        def end(number: int, done: Callable[[object], None]) -> None:
            self._nodes[number].consensus.backup_pause.end()
            done(None)

        self._run_stage(seal, spread_ms, lambda: self._run_stage(end, 1.0, self._finish))

    def _run_stage(self, step: Step, spread_ms: float, then: Callable[[], None]) -> None:
        """Run `step` on each node at a random moment. Continue when all have answered, or after a timeout."""
        awaited = set(self._nodes)

        def go_on() -> None:
            timeout.cancel()
            for number in awaited:
                self._nodes.pop(number, None)
            awaited.clear()
            self._cluster.loop.after_ms(0.0, then)

        def done(number: int, _: object) -> None:
            if awaited == {number}:
                awaited.clear()
                go_on()
            awaited.discard(number)

        timeout = self._cluster.loop.after_ms(spread_ms + DRAIN_LIMIT_MS, go_on)
        for number in sorted(awaited):
            self._run_at(number, spread_ms * self._action.rng.random(), partial(step, number, partial(done, number)))

    def _copy_store(self, number: int, done: Callable[[object], None], lacking: list[int]) -> None:
        self._missing_partitions[number] = lacking
        part = self._records_by_member[number] = []
        for key, stored in sorted(self._cluster.machines[number].disk.values[Space.DATA].items()):
            with suppress(DamagedRecord):
                part.append((key, unpack(key, stored)[2]))
        done(None)

    def _finish(self) -> None:
        nodes = self._nodes
        unfilled = {
            number: {*node.bootstrap.partitions, *self._missing_partitions[number]} for number, node in nodes.items()
        }
        if (
            self._cluster.ring.version != self._ring.ring.version
            or any(node.consensus.backup_pause.lapsed for node in nodes.values())
            or uncovered_partitions(replication_of(self._ring), unfilled)
        ):
            self._fault_context.record_withheld(self._action, "backup", f"the parts of {[*nodes]} are not enough")
            return
        pages = self._cluster.written_pages()
        merged = merged_records(
            [self._records_by_member[one] for one in nodes], merge=lambda _, *copies: synced(pages, *copies)
        )
        self.backup = Backup(self._began_us, {split_storage_key(key)[1:]: body for key, body in merged}, pages)
        self._fault_context.trace_action(self._action, "backup done", f"by {[*nodes]}")


def _can_copy(cluster: Cluster, machine: Machine) -> bool:
    """True if the node can contribute to a backup: it is running and serving, and has no lost or damaged records."""
    running = machine.process is not None and machine.process.paused_until_us <= cluster.loop.now_us
    whole = not machine.votes_lost and not machine.damaged
    return running and whole and machine.ready and machine.node is not None and machine.node.view.serves
