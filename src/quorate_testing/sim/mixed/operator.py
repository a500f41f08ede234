"""The operator's actions in the mixed workload: configure buckets, back up and restore, lose and rebuild a region."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import bucket_of_storage_key, split_storage_key, stored_bucket
from quorate.base.members import host_votes
from quorate.base.ports import Space
from quorate.base.steps import Wait, run
from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.dynamo.versions.actor import epoch_of
from quorate.dynamo.versions.record import decode_record
from quorate.interface.calls.restores import StartedRestore
from quorate.interface.membership import Join, Leave, MembershipChange, Region, Remedy
from quorate.interface.merged_backups import Source
from quorate.interface.reports.buckets import EpochIds
from quorate.interface.reports.documents import PlanDocument
from quorate.interface.store import Admin, RestoredRecord
from quorate.metadata.bucket_epochs import Restore
from quorate.node.node import Node
from quorate.storage.envelope import unpack
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.pages.page_set import PageSet
from quorate_testing.sim.cluster.candidates import Candidates
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.machine.pages import with_pages

OPERATOR_REQUEST_LIMIT_MS: Final = 60_000
RETRY_MS: Final = 500
ACCEPT_PARTIAL_TRANSACTIONS: Final = Remedy(accept_partial_transactions=True)
"""Overrides the warning about data loss. The workload knows that the lost region had replicated all its writes, but the
nodes cannot know that.
"""

Reply = Callable[[Admin | Failure], None]
Backup = list[tuple[bytes, bytes]]
"""A backup: the (key, record) pairs from every disk."""


class Stuck(Exception):
    """A healthy cluster has failed to make progress."""


async def _restore_at(
    node: Node, bucket: bytes, records: list[RestoredRecord], source: Source | None
) -> Admin | Failure:
    """Take the steps of `quorate restore`, which merges if the records have a `source`."""
    changes = node.admin.restore_changes
    loading = () if source is Source.WRITABLE and not node.view.bucket(bucket).uses_consensus else (bucket,)
    restore = Restore("load" if source is None else "merge", (bucket,), loading, "quorate restore")
    started: StartedRestore | Failure = await Wait(partial(changes.start, restore))
    if isinstance(started, Failure):
        return started
    if source is None:
        epochs: EpochIds | Failure = await Wait(partial(changes.stage, started.id))
        if isinstance(epochs, Failure):
            return epochs
        records = [(stored_bucket(bucket, epochs.staged or 0), key, body) for _, key, body in records]
    loaded: Admin | Failure = await Wait(partial(node.admin.restore, records, source=source)) if records else Admin()
    if isinstance(loaded, Failure):
        return loaded
    return await Wait[Admin | Failure](partial(changes.finish, started.id))


class Operator:
    """A simulated operator, who retries each request until it succeeds."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._candidates = Candidates(cluster.layout)
        self.pending = 0
        """Number of the operator's requests that have not completed."""
        self.last_failure = ""
        self._sources: dict[str, Source] = {}
        """For each bucket, whether it had `conflicts=none` at its latest backup. A merging restore needs to know
        that."""
        cluster.rings.on_newest.append(self._start_newcomers)

    def order(self, give: Callable[[Node, Reply], None]) -> None:
        """Send an operator's request to one node after another until it succeeds."""
        self.pending += 1
        cluster = self._cluster
        attempts = 0
        done = False

        def attempt() -> None:
            nonlocal attempts
            if done:
                return
            attempts += 1
            ready = [machine for machine in cluster.machines.values() if machine.ready and not machine.is_removed]
            cluster.loop.after_ms(RETRY_MS * min(attempts, 6), attempt)
            if ready:
                machine = ready[attempts % len(ready)]
                node = machine.node
                process = machine.process
                assert node is not None and process is not None
                process.call_soon(lambda: None if done else give(node, replied))

        def replied(reply: Admin | Failure) -> None:
            nonlocal done
            if isinstance(reply, Failure):
                self.last_failure = reply.message
            elif not done:
                done = True
                self.pending -= 1

        attempt()

    def set_bucket(self, name: str, **changes: str) -> None:
        self.order(lambda node, reply: node.admin.set_bucket(name.encode(), changes, reply))

    def raise_level(self) -> None:
        self.order(lambda node, reply: node.admin.levels.raise_level(reply))

    def convert(self, name: str, conflicts: str) -> None:
        """Change a bucket's `conflicts`, and retry if a fault makes the cluster abort the change.

        The change counts as done only when no running node has an unanswered attempt. Such an attempt could still take
        effect, and would undo the next conversion.
        """
        changes = {"conflicts": conflicts, "strict": "default", "drop_siblings": "true"}
        unanswered: list[Node] = []

        def give(node: Node, reply: Reply) -> None:
            def answered(result: Admin | Failure) -> None:
                unanswered.remove(node)
                if isinstance(result, Failure):
                    reply(result)

            metadata = self._cluster.rings.newest.metadata
            if metadata.ring.transition is not None:
                return
            if metadata.buckets.properties(name.encode()).conflicts != conflicts:
                unanswered.append(node)
                node.admin.set_bucket(name.encode(), changes, answered)
            elif not any(machine.node in unanswered for machine in self._cluster.machines.values()):
                reply(Admin())

        self.order(give)

    def seal_stores(self) -> None:
        """Apply the replica groups' logs to the stores, as a real backup does first. Otherwise, the copy of a store
        could miss an acknowledged write that is only in a log.
        """

        def seal(node: Node, _: Node, reply: Reply) -> None:
            unapplied = Failure("unavailable", "a store lacks the last writes of its replica groups")
            node.consensus.backup_pause.seal(lambda lacking: reply(unapplied if lacking else Admin()))

        for number in self._cluster.awaited_members():
            node = self._cluster.machines[number].node
            assert node is not None
            self.order(partial(seal, node))

    def back_up(self, bucket: str) -> Backup:
        """Copy the records of all disks. For a `conflicts=none` key, only the copies with the highest ballot count,
        as in `interface.backups.merged_records`.
        """
        metadata = self._cluster.rings.newest.metadata
        uses_consensus = metadata.buckets.properties(bucket.encode()).uses_consensus
        # Copy only the bucket's live epoch, because after a flush the disks still hold the former one too.
        stored_name = metadata.bucket_epochs.live(bucket.encode())
        self._sources[bucket] = Source.OWN_REGISTERS if uses_consensus else Source.WRITABLE
        copies = [
            (split_storage_key(key)[2], unpack(key, stored)[2])
            for number in self._cluster.present_machines()
            for key, stored in sorted(self._cluster.machines[number].disk.values[Space.DATA].items())
            if bucket_of_storage_key(key) == stored_name
        ]
        highest: dict[bytes, Ballot] = {}
        for key, body in copies:
            highest[key] = max(highest.get(key, NO_BALLOT), decode_consensus_record(body).ballot)
        return [
            (key, body) for key, body in copies if decode_consensus_record(body).ballot in (NO_BALLOT, highest[key])
        ]

    def begin_restore(self, bucket: str, backup: Backup) -> None:
        epoch = max([epoch_of(actor) for _, body in backup for actor in decode_record(body).clock], default=0)
        for number in self._cluster.awaited_members():
            node = self._cluster.machines[number].node
            assert node is not None
            self.order(lambda _, reply, node=node: node.admin.restores.begin(bucket.encode(), epoch, reply))  # type: ignore[misc]

    def restore(self, bucket: str, backup: Backup, pages: PageSet | None = None) -> None:
        source = self._sources.pop(bucket, None)
        pages = pages or self._cluster.written_pages()
        records = [
            (bucket.encode(), key, one) for key, body in dict.fromkeys(backup) for one in with_pages(pages, body)
        ]
        if self._cluster.rings.newest.metadata.level >= LEVEL_0_18:
            self._order_listed_restore(bucket.encode(), records, source)
        elif records:
            self.order(lambda node, reply: node.admin.restore(records, reply, source))

    def _order_listed_restore(self, bucket: bytes, records: list[RestoredRecord], source: Source | None) -> None:
        """Like the command, start again after any failure, but only when the last attempt or its node has ended."""
        unanswered: list[Node] = []

        def give(node: Node, reply: Reply) -> None:
            def answered(result: Admin | Failure) -> None:
                unanswered.remove(node)
                reply(result)

            if not any(machine.node in unanswered for machine in self._cluster.machines.values()):
                unanswered.append(node)
                run(_restore_at(node, bucket, records, source), answered)

        self.order(give)

    def lose_region(self, region: str) -> None:
        """Stop a region's nodes permanently, and remove them as the manual describes."""
        cluster = self._cluster
        lost = [member for member in cluster.ring.members if member.region == region]
        for member in lost:
            cluster.machines[member.number].is_removed = cluster.copies.removed_members[member.number] = True
            cluster.kill(member.number)

        def remove(node: Node, reply: Reply) -> None:
            members = cluster.ring.members
            left = [member.number for member in members if member.region != region]
            if len(left) == len(members):
                reply(Admin())
            elif 2 * len(lost) >= len(members) or not host_votes(members).is_majority(left):
                node.admin.plans.force([member.name for member in lost], reply, remedy=ACCEPT_PARTIAL_TRANSACTIONS)
            else:
                _plan_and_commit(
                    node,
                    Leave(Region(region), stopped=True, remedy=ACCEPT_PARTIAL_TRANSACTIONS),
                    reply,
                )

        self.order(remove)

    def add_region(self, region: str, size: int) -> None:
        names = [self._candidates.create_candidate(region) for _ in range(size)]

        def join(node: Node, reply: Reply) -> None:
            if any(member.region == region for member in self._cluster.ring.members):
                reply(Admin())
            else:
                self._candidates.introduce(node, names)
                _plan_and_commit(node, Join(Region(region)), reply)

        self.order(join)

    def add_member(self) -> None:
        name = self._candidates.create_candidate()

        def join(node: Node, reply: Reply) -> None:
            if any(member.name == name for member in self._cluster.ring.members):
                reply(Admin())
            else:
                self._candidates.introduce(node, [name])
                _plan_and_commit(node, Join(name), reply)

        self.order(join)

    def remove_member(self, number: int) -> None:
        def leave(node: Node, reply: Reply) -> None:
            if any(member.number == number for member in self._cluster.ring.members):
                _plan_and_commit(node, Leave(self._cluster.machines[number].own.name), reply)
            else:
                reply(Admin())

        self.order(leave)

    def _start_newcomers(self, before: Transition | None, ring: StagedRing) -> None:
        cluster = self._cluster
        for member in ring.members:
            if member.number not in cluster.machines:
                cluster.add(member, cluster.rings.newest.value)
                cluster.loop.after_ms(5, lambda number=member.number: self._start_node(number))  # type: ignore[misc]

    def _start_node(self, number: int) -> None:
        if not self._cluster.machines[number].up:
            self._cluster.start(number)


def _plan_and_commit(node: Node, change: MembershipChange, reply: Reply) -> None:
    def planned(plan: PlanDocument | Failure) -> None:
        if isinstance(plan, Failure):
            reply(plan)
        else:
            node.admin.plans.commit(change, plan.id, reply)

    node.admin.plans.plan(change, planned)
