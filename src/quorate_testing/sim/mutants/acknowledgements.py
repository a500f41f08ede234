"""Planted bugs in acknowledgements, which promise that W nodes hold a write as durably as the bucket requires."""

import inspect
from functools import partial
from typing import Any

from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum import quorum_put
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.put_decision import Need, Verdict
from quorate.dynamo.quorum.put_operation import PutOperation
from quorate.dynamo.quorum.put_tally import JointPutTally
from quorate.dynamo.quorum.replica import Replica
from quorate.dynamo.store.records import RecordStore
from quorate.net.messages import Status
from quorate.net.requests import RequestTable
from quorate.node.available.merging.operation import ElementOperation
from quorate.storage.commit_queue import CommitQueue
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import LOST_HOST, ONE_DOWN
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant


@mutant("A put is acknowledged at W-1 replicas.", (Check.WRITE_QUORUM, Check.STALE_READ, Check.LOST_WRITE))
def acknowledge_one_replica_early(patches: Patches) -> None:
    place = list(inspect.signature(PutOperation.__init__).parameters).index("w") - 1

    def init(self: Any, *arguments: Any) -> None:
        genuine(self, *arguments[:place], max(1, arguments[place] - 1), *arguments[place + 1 :])

    genuine = patches.replace(PutOperation, "__init__", init)


@mutant("An fsync is reported as complete before it has run.", (Check.WRITE_QUORUM, Check.LOST_WRITE))
def fsync_is_skipped(patches: Patches) -> None:
    def sync(self: Any, waiters: Any) -> None:
        for callback, argument in waiters:
            callback(argument, True)

    patches.replace(CommitQueue, "_sync", sync)


@mutant("Replicas acknowledge a write before they have synced it.", (Check.WRITE_QUORUM, Check.LOST_WRITE))
def replicas_acknowledge_before_their_sync(patches: Patches) -> None:
    def merge(self: Any, key: Any, body: Any, lww: Any, synced: Any, callback: Any, argument: Any, *rest: Any) -> None:
        genuine(self, key, body, lww, False, callback, argument, *rest)
        self._commits.wait(synced, _ignore_commit, None)

    genuine = patches.replace(RecordStore, "merge", merge)


@mutant("A read returns a record that no disk has synced.", (Check.UNSYNCED_REPLY,))
def a_read_shows_an_unsynced_record(patches: Patches) -> None:
    patches.replace(CommitQueue, "is_unsynced", lambda self, key: False)


@mutant(
    "A command that finds its work already done replies before that work is synced.",
    (Check.UNSYNCED_REPLY, "cells"),
    SimOptions(nodes=3, clients=1, keys=1, cold_keys=1, cell_clients=2, durability="fsync", faults=("slow disk",)),
    "a client must repeat a removal while the syncs of its first attempt are slow, and no other client writes the key",
)
def a_repeat_relies_on_an_unsynced_attempt(patches: Patches) -> None:
    def read(self: Any, bucket: Any, placement: Any) -> None:
        get = self._node.new_get(bucket, placement, self._key, bucket.properties.r_before_write, self._left_ms())
        get.accepts_unsynced = True
        get.start(partial(self.advance, partial(after_read, self, get)))

    def after_read(self: Any, get: Any, result: Any) -> None:
        get.has_unsynced_answer = False
        self._after_read(get, result)

    patches.replace(ElementOperation, "_read", read)


@mutant(
    "A put is answered and replicated before the operating system has the coordinator's own copy.",
    (Check.WRITE_QUORUM, Check.LOST_WRITE, "dot"),
)
def reply_before_the_commit(patches: Patches) -> None:
    def write(self: Any, key: Any, body: Any, marker: Any, synced: Any, callback: Any, argument: Any, old: Any) -> None:
        callback(argument, True)
        genuine(self, key, body, marker, synced, _ignore_commit, argument, old)

    genuine = patches.replace(RecordStore, "write", write)


@mutant("Replicas acknowledge batches of writes that they have not stored.", (Check.WRITE_QUORUM, Check.LOST_WRITE))
def a_batch_of_writes_is_confirmed_unstored(patches: Patches) -> None:
    patches.replace(RecordStore, "queue_successor", lambda self, key, body, previous_digest: True)


@mutant("Replicas acknowledge writes that they have not stored.", (Check.WRITE_QUORUM, Check.LOST_WRITE))
def replicas_acknowledge_and_store_nothing(patches: Patches) -> None:
    def merge(self: Any, key: Any, body: Any, lww: Any, synced: Any, callback: Any, argument: Any, *rest: Any) -> None:
        callback(argument, True)

    patches.replace(RecordStore, "merge", merge)


@mutant("Fallbacks count towards w in strict buckets.", (Check.WRITE_QUORUM, Check.STALE_READ))
def fallbacks_count_although_the_bucket_is_strict(patches: Patches) -> None:
    def plan(node: Any, placement: Any, strict: bool) -> Any:
        return genuine(node, placement, False)

    genuine = patches.replace(quorum_put, "plan_put", plan)


@mutant(
    "A slow replica and its fallback count as two, even after the hint was delivered.",
    (Check.WRITE_QUORUM,),
    SimOptions(seconds=30, nodes=5, durability="fsync", faults=("pause", "slow disk", "slow node")),
    "a replica must acknowledge later than its fallback, while the put still waits for its own disk",
    unseen_because="the missing copy has nearly always reached another replica by then; a scenario covers it",
)
def a_fallback_counts_beside_its_home(patches: Patches) -> None:
    def held_by(self: Any, member: int, home: int) -> Any:
        self.covered.clear()
        return genuine(self, member, home)

    genuine = patches.replace(PutOperation, "_count_copy", held_by)


@mutant(
    "A duplicated acknowledgement counts twice.",
    (Check.WRITE_QUORUM,),
    SimOptions(seconds=20, faults=("duplication", "slow link", "slow disk")),
    "a message must be duplicated while the put is undecided",
)
def an_acknowledgement_that_comes_twice_counts_twice(patches: Patches) -> None:
    def on_reply(self: Any, member: int, message: Any) -> None:
        if message.status == Status.OK and member not in self.tally.awaited and self.tally.quorum is Need.PENDING:
            self.tally.awaited.append(member)
            self.covered.clear()
        genuine(self, member, message)

    genuine = patches.replace(PutOperation, "on_reply", on_reply)


@mutant("A put that may have been done is reported as not done.", (Check.FAILED_WRITE,))
def unknown_is_called_not_done(patches: Patches) -> None:
    def carry_out(self: Any, verdict: Any, facts: Any) -> None:
        if verdict is Verdict.TOO_FEW_COPIES:
            self._answer(self.parts.peers.failure("unavailable", "not done", []))
        else:
            genuine(self, verdict, facts)

    genuine = patches.replace(PutOperation, "_carry_out", carry_out)


@mutant("The time limits of requests are ignored.", ("reply",))
def nobody_looks_at_the_clock(patches: Patches) -> None:
    patches.replace(RequestTable, "remind", lambda self, number, delay_ms: None)


@mutant("A put is answered a second time if the local commit is late.", ("reply",))
def answers_come_twice(patches: Patches) -> None:
    def on_committed(self: Any, durable: bool) -> None:
        genuine(self, durable)
        if self.tally.quorum is not Need.PENDING:
            self.reply(self.result)

    genuine = patches.replace(PutOperation, "on_committed", on_committed)


@mutant(
    "A sloppy put uses no fallbacks.",
    (Check.AVAILABILITY,),
    SimOptions(seconds=20, faults=(ONE_DOWN,)),
    "the availability check applies only if one node at a time is down",
)
def nobody_stands_in(patches: Patches) -> None:
    def plan(node: Any, placement: Any, strict: bool) -> Any:
        return genuine(node, placement, True)

    genuine = patches.replace(quorum_put, "plan_put", plan)


@mutant(
    "A duplicate of a forwarded put is accepted after the first was refused.",
    (Check.FAILED_WRITE,),
    unseen_because="the reason for the refusal must disappear between a forward and its duplicate; a scenario "
    "covers it",
)
def a_forward_that_comes_twice_is_done_twice(patches: Patches) -> None:
    patches.replace(ForwardTarget, "_is_new", lambda self, member, number: True)


@mutant(
    "Requests that expired on the way are executed.",
    (Check.FAILED_WRITE, Check.RESURRECTION, Check.LOST_WRITE, Check.STALE_READ, Check.WRITE_QUORUM),
    unseen_because="the client was told that the outcome is unknown, so this only costs capacity under overload, "
    "which no check measures",
)
def expired_requests_are_done(patches: Patches) -> None:
    def without_age(target: Any, name: str) -> None:
        genuine = getattr(target, name)
        patches.replace(
            target, name, lambda self, member, message, age_ms, *rest: genuine(self, member, message, 0.0, *rest)
        )

    for name in ("on_write", "on_hinted_write"):
        without_age(Replica, name)
    without_age(ForwardTarget, "on_forward")


@mutant(
    "While members change, w replicas of one side are enough to acknowledge a write.",
    (Check.WRITE_QUORUM, Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE),
    SimOptions(seconds=20, faults=("membership", "kill", "partition", "isolate", "pause", "slow link")),
    "there are two sides only while members change",
)
def one_side_is_enough(patches: Patches) -> None:
    def init(self: Any, needed: Any, sides: Any, *rest: Any) -> None:
        genuine(self, needed[1:], sides[1:], *rest)

    genuine = patches.replace(JointPutTally, "__init__", init)


def _ignore_commit(argument: object, durable: bool) -> None:
    pass


@mutant(
    "Two workers of one host count as two copies.",
    (Check.WRITE_QUORUM, Check.LOST_WRITE),
    SimOptions(seconds=10, nodes=6, faults=(LOST_HOST,)),
    "it needs a host with workers that is cut off",
)
def a_host_counts_twice(patches: Patches) -> None:
    patches.replace(Peers, "hosts", property(lambda self: {}))
