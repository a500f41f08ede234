"""Planted bugs in the data model. Each reintroduces a bug that a release had, and the mixed workload must find it."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.data import run_command
from quorate.data.session import Session
from quorate.dynamo import requests
from quorate.metadata import contents as metadata
from quorate.metadata.placement import regions
from quorate.metadata.plans.succession import with_buckets
from quorate.node.admin.buckets import bucket_changes
from quorate.node.available.expiry import operation as lifetime_operation
from quorate.node.available.leases import in_doubt
from quorate.node.available.merging import operation as element_operation
from quorate.node.available.merging import path as merging_path
from quorate.node.available.merging import pending_write
from quorate.node.available.merging.operation import ElementOperation
from quorate.node.available.plain import path as plain_path
from quorate.node.available.plain import put as plain_put
from quorate.node.available.retries import repeats
from quorate.node.queries.listing.listing import Listing
from quorate.node.upkeep.buckets import conversion
from quorate.node.upkeep.restore import restoring
from quorate.replica import new_versions
from quorate.replica.arrivals import Arrivals
from quorate.replica.pages.store import PageStore
from quorate.replica.retries.recent_operations import RecentOperations
from quorate.storage.element_types import Element
from quorate.values.collections import reset_trees
from quorate.values.consensus import next_values
from quorate.values.crdt import events, sketches
from quorate.values.expiry import kept_expiry
from quorate.values.plain import second_round
from quorate.values.versions import algebra
from quorate.values.versions import expiry_origins as origins
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import KINDS
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import Plant, mutant


def _mixed_workload_mutant(
    bug: str, *features: str, nodes: int = 0, faults: tuple[str, ...] = KINDS
) -> Callable[[Plant], Plant]:
    options = SimOptions(workload="mixed", features=features, nodes=nodes, faults=faults)
    return mutant(bug, ("model",), options, "few seeds enable all the features that it needs")


@_mixed_workload_mutant(
    "A reset of a counter does not record the increments that it saw.", "counter", "reset", "race", "regions"
)
def a_reset_counts_increments_again(patches: Patches) -> None:
    patches.replace(events, "observed_resets_for", lambda *elements, **options: [])


@_mixed_workload_mutant(
    "A sketch that grows keeps the elements that a delete has seen.", "hyperloglog", "reset", "race", "regions"
)
def deleted_elements_return_with_a_sketch(patches: Patches) -> None:
    def add_without_log(own: list[Element], added: Element, raises: bool, *rest: Any) -> list[Element] | None:
        assert isinstance(added.value, bytes)
        return [replace(added, value=sketches.union_of_registers(own, added.value))] if raises else None

    patches.replace(sketches, "add", add_without_log)


@mutant(
    "A merge does not look up concurrent increments in the tree that a reset has kept.",
    ("model",),
    SimOptions(workload="mixed", features=("hash", "siblings", "reset", "race", "regions"), small_pages=True),
    "few seeds enable all the features that it needs",
)
def a_merge_ignores_trees_of_marks(patches: Patches) -> None:
    patches.replace(reset_trees, "with_resets_applied", lambda *arguments: {})


@mutant(
    "The log of a busy collection is removed without storing the pages that are still in use.",
    ("pages",),
    SimOptions(workload="mixed", features=("list", "none"), small_pages=True, seconds=120),
    "only a paged collection that is written often has a log",
)
def logged_pages_are_not_stored(patches: Patches) -> None:
    patches.replace(PageStore, "store_needed", lambda self, key: self.logs.by_key[key].needed.clear())


@_mixed_workload_mutant(
    "A write after the expiry deletes the old value, which another region may have prolonged.",
    *("set", "siblings", "expire", "race", "regions", "fault"),
    faults=("region cut",),
)
def a_write_after_the_expiry_deletes_the_old_value(patches: Patches) -> None:
    patches.replace(events.ElementEvent, "_oldest_kept_time", lambda self: self.time)


@mutant(
    "GETSET begins a generation, so the increments that it has not seen expire with the counter's first lifetime.",
    ("model",),
    SimOptions(workload="mixed"),
    "only this workload drains counters",
    unseen_because="the model lets concurrent writes keep the lifetime that they saw; a scenario covers it",
)
def a_drain_hides_concurrent_increments(patches: Patches) -> None:
    patches.replace(events, "since_after_read_and_reset", lambda record, found, time: time)


@_mixed_workload_mutant("A condition does not see that its key has expired.", "string", "none", "bucket ttl", "context")
def expiry_is_not_decided(patches: Patches) -> None:
    patches.replace(next_values, "tombstone_if_expired", lambda record, now_ms: None)


@_mixed_workload_mutant("APPEND takes the bucket's ttl for the key's own lifetime.", "string", "bucket ttl")
def the_buckets_ttl_does_not_restart(patches: Patches) -> None:
    for module in (requests, kept_expiry):
        patches.replace(module, "own_expiry_ms", lambda kind, expiry_ms: expiry_ms or -1)


@_mixed_workload_mutant(
    "A merge drops a change of a lifetime with the value that APPEND or KEEPTTL has replaced.",
    *("string", "lww", "expire", "race", "regions", "fault"),
    faults=("region cut",),
)
def an_append_undoes_an_expire(patches: Patches) -> None:
    patches.replace(algebra, "with_latest_expiries", lambda siblings, left, right: siblings)


@mutant(
    "A merge does not note that a SET or a delete has dropped the changes of an edited string's lifetime.",
    ("model",),
    SimOptions(workload="mixed"),
    "only this workload edits strings",
    unseen_because="few seeds deliver an edit in one direction between two changes; a scenario covers it",
)
def a_dropped_lifetime_beats_a_later_one(patches: Patches) -> None:
    patches.replace(origins, "_has_replaced", lambda record, origin, other: False)


@_mixed_workload_mutant(
    "GETEX and PERSIST read a counter, and then change the lifetime of the value that has replaced it.",
    *("counter", "lww", "expire", "reset", "race"),
)
def a_lifetime_goes_to_another_value(patches: Patches) -> None:
    patches.replace(lifetime_operation, "_as_found", lambda read, written: read)


@_mixed_workload_mutant(
    "APPEND reads and writes at the client's node, not at the key's coordinator.", "string", "lww", "race"
)
def appends_do_not_take_turns(patches: Patches) -> None:
    patches.replace(Session, "coordinates_edits", lambda self, key: False)


@_mixed_workload_mutant(
    "Two coordinators of a key append to the same value.",
    *("string", "lww", "race", "fault"),
    faults=("bridge", "reset", "restart", "partition"),
)
def two_coordinators_append_at_once(patches: Patches) -> None:
    for module in (pending_write, element_operation):
        patches.replace(module, "needs_lease", lambda changes: False)


@mutant(
    "A pop or GETDEL that got no answer hands out its data without looking at the take records of others.",
    ("model",),
    SimOptions(workload="mixed", features=("counter", "siblings", "reset", "race", "fault", "regions")),
    "few seeds enable all the features that it needs",
    unseen_because="the workload rarely leaves a GETDEL in doubt while another takes the same value; "
    "tests/unit/node/available/leases/test_in_doubt.py aims its faults at takes, and finds it",
)
def a_take_in_doubt_ignores_receipts(patches: Patches) -> None:
    patches.replace(in_doubt, "rivals_of", lambda origin_node, receipts: [])


@_mixed_workload_mutant(
    "A coordinator that has missed writes replies without reading first.", "counter", "lww", "reset", "fault"
)
def a_stale_coordinator_does_not_read_first(patches: Patches) -> None:
    def read(self: Any, *arguments: Any) -> None:
        self._is_current = True
        self.advance()

    patches.replace(ElementOperation, "_read", read)


@_mixed_workload_mutant(
    "A change of conflicts drops a value that is beside a later tombstone.", "siblings", "context", "conversion"
)
def a_conversion_drops_a_live_value(patches: Patches) -> None:
    patches.replace(conversion, "converted_record", lambda record, *rest: record)


@_mixed_workload_mutant(
    "A bucket with data changes its conflicts without a plan.",
    *("siblings", "context", "conversion"),
)
def a_conversion_has_no_plan(patches: Patches) -> None:
    patches.replace(bucket_changes, "begin_conversion", lambda present, table, *rest: with_buckets(present, table))


@mutant(
    "A context from before a change of conflicts leaves the sums and sketches that consensus has rewritten.",
    ("model",),
    SimOptions(workload="mixed", features=("hyperloglog", "none", "context", "race", "conversion")),
    "few seeds enable all the features that it needs",
    unseen_because="few seeds change a key between a read and the end of a conversion; a scenario covers it",
)
def a_context_outlives_its_register(patches: Patches) -> None:
    patches.replace(new_versions, "misses_consensus_write", lambda record, seen: False)


@mutant(
    "A replica that has heard of a put from others takes all elements beside it for later writes.",
    ("model",),
    SimOptions(workload="mixed"),
    "only this workload checks puts over cells against a model",
    unseen_because="repair must overtake a put whose coordinator has missed a write; a scenario covers it",
)
def an_overtaken_put_leaves_older_cells(patches: Patches) -> None:
    patches.replace(Arrivals, "known_before", lambda self, key, put: {})


@_mixed_workload_mutant(
    "A region decides its buckets while it is still joining.", "string", "none", "regions", "lost region"
)
def a_register_has_two_quorums(patches: Patches) -> None:
    patches.replace(metadata, "deciding_bits", lambda properties, side, all: regions.region_bits_of(properties, all))


@_mixed_workload_mutant(
    "Only the deciding region stores a conflicts=none bucket.", "string", "none", "regions", "lost region"
)
def registers_have_no_copies(patches: Patches) -> None:
    patches.replace(regions.RegionalLists, "copy_regions", lambda self, n, bits: [])


@_mixed_workload_mutant(
    "A range trusts replicas that disagree.",
    *("string", "none", "reset", "range", "race", "fault"),
    nodes=3,
    faults=("loss", "one way"),
)
def a_range_shows_undecided_values(patches: Patches) -> None:
    def candidates(self: Any, partition: int, merged: Any) -> Any:
        return [(partition, item.key, item.digest or 1) for item in merged if item.live]

    def read_here(self: Any, partition: int, key: bytes, digest: int) -> Any:
        stored = self._node.storage.records.read_written(storage_key(partition, self._request.bucket, key))
        return genuine(self, partition, key, stored[0] if stored else digest)

    patches.replace(Listing, "_candidates", candidates)
    genuine = patches.replace(Listing, "_read_here", read_here)


@_mixed_workload_mutant(
    "Fallbacks alone acknowledge a delete.",
    *("string", "siblings", "reset", "race", "fault"),
    nodes=6,
    faults=("homes",),
)
def a_delete_needs_no_replica(patches: Patches) -> None:
    patches.replace(plain_put, "needs_replica", lambda *arguments: False)


_WITH_CARTS = SimOptions(workload="mixed", features=("hash", "siblings", "fault"), nodes=5, seconds=1)


@mutant("Fallbacks refuse to remove an item that they hold.", (Check.AVAILABILITY,), _WITH_CARTS, "it needs five nodes")
def a_cart_needs_a_replica(patches: Patches) -> None:
    patches.replace(merging_path, "is_targeted", lambda changes: False)


@mutant(
    "A value that only fallbacks took uncovers an older one.", (Check.AVAILABILITY,), _WITH_CARTS, "it needs five nodes"
)
def an_expiry_uncovers_an_older_value(patches: Patches) -> None:
    patches.replace(plain_path, "hiding_older", lambda body: body)


@_mixed_workload_mutant("A repeat that is too old to recognise is applied again.", "string", "none", "repeat")
def an_old_repeat_is_applied_again(patches: Patches) -> None:
    for name in ("may_be_forgotten", "was_replaced", "consensus_key_may_have_forgotten"):
        patches.replace(RecentOperations, name, lambda *arguments: False)


@_mixed_workload_mutant(
    "A repeated put resets the increments that followed its first attempt.", "counter", "siblings", "repeat"
)
def a_repeat_resets_later_increments(patches: Patches) -> None:
    patches.replace(repeats, "_has_attempt_and_elements", lambda *arguments: False)
    patches.replace(second_round, "has_operation", lambda *arguments: None)


@mutant(
    'A command that has done a part of its work reports "not done".',
    ("model",),
    SimOptions(
        workload="mixed", features=("string", "none", "rename", "flush", "fault"), nodes=5, faults=("homes", "loss")
    ),
    "few seeds enable all the features that it needs",
    unseen_because="a fault must begin between two writes of one command; a scenario covers it",
)
def a_partial_command_is_not_done(patches: Patches) -> None:
    def end(session: Session, failure: Failure) -> Any:
        result = genuine(session, failure)
        return Failure("unavailable", result.message) if session.has_written else result

    genuine = patches.replace(run_command, "_end_failed_command", end)


@mutant(
    "A merging restore combines an undecided proposal of the backup with the writes that have replaced it.",
    ("model",),
    SimOptions(workload="mixed"),
    "only this workload merges backups",
    unseen_because="few seeds back up an undecided proposal and then convert its bucket; a scenario covers it",
)
def a_merge_revives_a_lost_proposal(patches: Patches) -> None:
    patches.replace(restoring, "may_merge", lambda record, source, copies, uses_consensus: True)
