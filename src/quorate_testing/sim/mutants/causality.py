"""Planted bugs in causality tracking: dots, contexts, merging, and last-write-wins."""

from typing import Any

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.store import new_versions as plain_versions
from quorate.dynamo.store.new_versions import PreparedPut
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.epochs import Epochs
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Context, Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.version_vectors import join
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.net.messages import NO_PREVIOUS
from quorate.node.router import Router
from quorate.replica import new_versions, values
from quorate.replica.new_versions import NodeVersions
from quorate.replica.retries import deduplication_store
from quorate.values.crdt import events
from quorate.values.plain import operations, second_round
from quorate.values.requests import PutRequest
from quorate.values.versions import algebra, attempts, contexts
from quorate.values.versions.contexts import context_of
from quorate.values.versions.ended_entries import is_derived
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant


@mutant(
    "A store that has lost its data restarts its version counters.",
    ("dot", Check.LOST_WRITE, "record"),
    SimOptions(seconds=20, faults=("wipe", "power")),
    "few faults lose data",
)
def dots_are_reused_after_data_loss(patches: Patches) -> None:
    patches.replace(Epochs, "mint", lambda self: make_actor(self._counter._member, 1))


@mutant(
    "After losing unsynced writes, a store reuses version numbers.",
    ("dot", Check.LOST_WRITE),
    SimOptions(seconds=40, durability="os", faults=("power",)),
    "few faults cut the power, and with fsync nothing is lost",
)
def no_floor_after_a_lost_machine(patches: Patches) -> None:
    def init(self: Any, **parts: Any) -> None:
        genuine(self, **parts)
        self.floor = 0

    genuine = patches.replace(Epochs, "__init__", init)


@mutant("A merge keeps only one of several concurrent siblings.", (Check.LOST_WRITE,))
def sync_drops_a_sibling(patches: Patches) -> None:
    def sync(left: Record, right: Record) -> Record:
        merged: Record = genuine(left, right)
        return Record(merged.clock, merged.siblings[:1]) if len(merged.siblings) > 1 else merged

    genuine = patches.replace(values, "sync", sync)


@mutant("A merge keeps values that one of the records has overwritten.", ("record", Check.RESURRECTION))
def sync_keeps_what_was_overwritten(patches: Patches) -> None:
    def sync(left: Record, right: Record) -> Record:
        kept = {sibling.dot: sibling for sibling in left.siblings + right.siblings}
        return Record(join(left.clock, right.clock), [kept[dot] for dot in sorted(kept)])

    patches.replace(values, "sync", sync)


@mutant("A put does not replace what its context covers.", ("record", Check.RESURRECTION))
def the_context_is_ignored(patches: Patches) -> None:
    def update(record: Any, seen: Any, write: Any) -> Any:
        return genuine(record, {}, write)

    genuine = patches.replace(plain_versions, "update", update)


@mutant(
    "A write that a store has already executed is executed again.",
    (Check.RESURRECTION, Check.LOST_WRITE, Check.FAILED_WRITE),
    unseen_because="readers see only one of the two, so the checks cannot distinguish it from a normal write",
)
def a_repeated_operation_is_done_twice(patches: Patches) -> None:
    patches.replace(operations, "has_operation", lambda record, operation: None)


@mutant(
    "One attempt at a write stays although another was replaced.",
    (Check.WRITE_ORDER,),
    unseen_because="a node must be cut off between storing a retried write and sending it; a scenario covers it",
)
def no_attempt_ends_with_another(patches: Patches) -> None:
    for module in (algebra, attempts, contexts, new_versions):
        patches.replace(module, "latest_of", lambda ended: ())


@mutant(
    "A write does not end the other attempts at the puts that it has read.",
    (Check.RESURRECTION,),
    SimOptions(seconds=20, keys=1, clients=8, faults=("one way", "slow link", "loss", "reordering", "flap", "reset")),
    "a client must read one attempt at a put, and replace it on a node that lacks the other",
)
def a_write_names_no_operation(patches: Patches) -> None:
    def unfinished_puts(siblings: list[Sibling], now_ms: int, last_write_wins: bool) -> list[int]:
        nameless = [one if is_derived(one.operation) else replace(one, operation=0) for one in siblings]
        return genuine_puts(nameless, now_ms, last_write_wins)

    def with_puts_read(record: Record | None, seen: Context, now_ms: int, last_write_wins: bool) -> Context:
        return replace(seen, ended=genuine_read(record, replace(seen, operations=()), now_ms, last_write_wins).ended)

    genuine_puts = attempts.unfinished_puts
    genuine_read = attempts.with_puts_read
    patches.replace(attempts, "unfinished_puts", unfinished_puts)
    patches.replace(events, "unfinished_puts", unfinished_puts)
    patches.replace(new_versions, "with_puts_read", with_puts_read)


@mutant(
    "Nodes store no deduplication entries, so a retry returns once its key's list has dropped its name.",
    (Check.RESURRECTION,),
    SimOptions(seconds=10, keys=1, clients=4, faults=("partition", "one way")),
    "a retry must wait behind a partition while its first attempt is replaced many times",
    unseen_because="the clients on the retry's side soon replace it too; a scenario covers it",
)
def nodes_store_no_endings(patches: Patches) -> None:
    patches.replace(deduplication_store, "new_entries", lambda old, new: [])


@mutant("Changing a TTL writes the value again.", (Check.RESURRECTION,))
def a_lifetime_is_changed_by_a_put(patches: Patches) -> None:
    def change_expiry(self: Any, request: ExpiryRequest, reply: Any, gave_up: Any = None) -> None:
        def on_read(result: Any) -> None:
            if not isinstance(result, GetResult) or not result.siblings:
                reply(result if isinstance(result, Failure) else ExpiryResult([]))
                return
            ttl_ms = max(0, request.expiry_ms - self.ports.clock.wall_ms()) if request.expiry_ms else 0
            value = winner(result.siblings).value
            put = PutRequest(request.bucket, request.key, value, "", result.context, ttl_ms=ttl_ms)
            self.put(put, lambda done: reply(done if isinstance(done, Failure) else ExpiryResult([])))

        self.get(GetRequest(request.bucket, request.key), on_read)

    patches.replace(Router, "change_expiry", change_expiry)


@mutant("The shorter of two TTLs of a value wins.", ("life",))
def the_earlier_lifetime_counts(patches: Patches) -> None:
    patches.replace(algebra, "_choose_copy", lambda one, twin: min(one, twin, key=lambda copy: copy.kind))


@mutant(
    "In lww buckets, the earliest write wins.",
    (Check.LOST_WRITE,),
    SimOptions(nodes=4, seconds=8, clients=8, keys=10, cold_keys=0, faults=("partition",)),
    "the last writes of a key must be concurrent",
)
def the_earliest_write_wins(patches: Patches) -> None:
    def resolve(record: Record, keeps_losers: bool) -> Record:
        return Record(record.clock, sorted(record.siblings, key=lambda sibling: sibling.time)[:1], record.elements)

    patches.replace(values, "resolve_last_write_wins", resolve)


@mutant(
    "In lww buckets, the clock also decides between a value and its successor.",
    (Check.LOST_WRITE, Check.RESURRECTION),
    SimOptions(nodes=3, seconds=8, clients=8, keys=10, cold_keys=0, faults=("clock jump",)),
    "the last write of a key must come from a clock that is behind",
)
def the_wall_clock_overrules_causality(patches: Patches) -> None:
    def coordinate(
        self: Any, key: bytes, found: Any, request: Any, ttl_ms: int, last_write_wins: bool, *more: Any
    ) -> Any:
        made: PreparedPut = genuine(self, key, found, request, ttl_ms, last_write_wins, *more)
        before = found.record
        after = decode_record(made.body)
        if not last_write_wins or before is None or not before.siblings or after.siblings == before.siblings:
            return made
        latest = max(before.siblings, key=lambda sibling: sibling.time)
        if latest.time <= self._clock.wall_ms() << LOGICAL_BITS:
            return made
        if after.clock[latest.actor] != latest.counter:
            return made  # A sibling must be its actor's latest write, or the record is invalid.
        record = Record(after.clock, [latest])
        return made.with_body(encode_record(record))

    genuine = patches.replace(NodeVersions, "coordinate", coordinate)


@mutant(
    "Replicas do not report values that a put should have replaced.",
    (Check.WRITE_ORDER,),
    SimOptions(seconds=10, nodes=3, clients=10, faults=("bridge",)),
    "the coordinator of a put must have missed an acknowledged write",
)
def what_a_put_has_not_replaced_is_not_reported(patches: Patches) -> None:
    patches.replace(second_round, "context_to_replace", lambda own, record, last_write_wins, elements_follow: None)


@mutant(
    "The second round of a put also replaces later values.",
    (Check.LOST_WRITE, Check.WRITE_ORDER),
    unseen_because="a clock must be ahead, and the put must use a node that missed the last one; a scenario covers it",
)
def the_second_round_never_makes_a_new_event(patches: Patches) -> None:
    def again(self: Any, key: Any, found: Any, body: Any, told: Any, last_write_wins: bool) -> Any:
        sent = decode_record(body)
        new = algebra.sync(found.record or sent, Record(join(sent.clock, told.clock), sent.siblings))
        return PreparedPut(PutResult(told, len(new.siblings)), encode_record(new), 0, NO_PREVIOUS, False)

    patches.replace(NodeVersions, "second_round", again)


@mutant("The context of a put covers siblings that its writer has not seen.", (Check.LOST_WRITE,))
def the_context_of_a_put_covers_everything(patches: Patches) -> None:
    def context_after_put(record: Record, seen: Any, own: Any, key_hash: int, since: int) -> Any:
        return context_of(record, key_hash)

    patches.replace(new_versions, "context_after_put", context_after_put)


@mutant("A store goes on with an actor of which an unseen event stands.", ("record", Check.LOST_WRITE))
def an_actor_has_several_siblings(patches: Patches) -> None:
    patches.replace(plain_versions, "reusable_actor", lambda marker, record, seen: marker)
