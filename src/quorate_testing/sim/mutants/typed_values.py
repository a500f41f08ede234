"""Planted bugs in hashes, sets and counters: merging their elements, replacing partial sums, and second rounds."""

from typing import Any

from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.versions.record import Element, Elements, Record
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS
from quorate.node.available import replica
from quorate.replica import values
from quorate.values.crdt import counter_writes, missed_writes
from quorate.values.elements.elements import amount_in
from quorate.values.elements.merge import element_sort_key
from quorate.values.versions import algebra
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

WITH_ELEMENT_CLIENTS = SimOptions(seconds=20, cell_clients=4)
WHY_THESE_OPTIONS = "only some seeds have clients that change typed values"
WHY_UNDETECTED = "after nearly every fault the coordinator reads first, and so needs no second round"


@mutant(
    "A merge keeps the members that one replica has, and drops those that only the other has.",
    ("cells",),
    WITH_ELEMENT_CLIENTS,
    WHY_THESE_OPTIONS,
)
def a_merge_drops_what_others_have_added(patches: Patches) -> None:
    def sync_elements(left: Record, right: Record) -> Elements:
        merged: Elements = genuine(left, right)
        return merged if merged == right.elements else left.elements

    genuine = patches.replace(algebra, "sync_elements", sync_elements)


@mutant("A merge brings removed members back.", ("cells",), WITH_ELEMENT_CLIENTS, WHY_THESE_OPTIONS)
def a_merge_brings_removed_members_back(patches: Patches) -> None:
    def sync_elements(left: Record, right: Record) -> Elements:
        return tuple(
            sorted(
                {element_sort_key(element): element for element in left.elements + right.elements}.values(),
                key=element_sort_key,
            )
        )

    patches.replace(algebra, "sync_elements", sync_elements)


@mutant("An increment replaces the partial sum of another node.", ("cells",), WITH_ELEMENT_CLIENTS, WHY_THESE_OPTIONS)
def an_increment_replaces_the_sum_of_another_node(patches: Patches) -> None:
    def own_sum(buffer: Any, elements: list[Element]) -> Element | None:
        return next((element for element in elements if amount_in(element.value) is not None), None)

    patches.replace(counter_writes, "_own_sum", own_sum)


@mutant(
    "The second round of an increment keeps the reply of the first.",
    ("cells",),
    WITH_ELEMENT_CLIENTS,
    WHY_THESE_OPTIONS,
    WHY_UNDETECTED,
)
def a_second_round_keeps_the_first_reply(patches: Patches) -> None:
    def complete(self: Any, *rest: Any) -> Any:
        genuine(self, *rest)
        return self.replies

    genuine = patches.replace(missed_writes.UncorrectedWrite, "complete", complete)


@mutant(
    "Replicas do not report members and increments that the coordinator has missed.",
    ("cells",),
    WITH_ELEMENT_CLIENTS,
    WHY_THESE_OPTIONS,
    WHY_UNDETECTED,
)
def what_a_coordinator_has_missed_is_not_reported(patches: Patches) -> None:
    def told(flags: int, *rest: Any) -> Any:
        return None if flags & FLAG_CHANGES_ELEMENTS else genuine(flags, *rest)

    genuine = patches.replace(values, "conflict_report", told)
    patches.replace(replica, "conflict_report", told)


@mutant(
    "An increment whose answer was lost is handed to another node.", ("cells",), WITH_ELEMENT_CLIENTS, WHY_THESE_OPTIONS
)
def an_increment_is_handed_to_two_nodes(patches: Patches) -> None:
    patches.replace(ForwardOperation, "_may_be_repeated", lambda self: True)
