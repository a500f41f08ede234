"""Measures which states the runs have reached. A passing run proves little if its cluster was never in trouble.

Nodes and the simulator count events (`Outcome.reached`, `.faults`). A *state* is a situation that the store must
survive, identified by one or more counters. If a long batch never reaches a state, the summary warns of it: that points
to a mistake in the workload, the faults or the counter. A run that did almost nothing is reported as *idle*.
"""

from collections.abc import Iterable, Mapping

from quorate_testing.sim.base.fault_kinds import ALL_KINDS, KINDS
from quorate_testing.sim.base.options import Outcome, SimOptions

LONG_BATCH_RUNS = 100
"""A batch of this many runs with every kind of fault should reach each expected state."""
OPERATIONS_MIN = 50
"""A run with fewer acknowledged operations counts as idle."""

EXPECTED_STATES: dict[str, tuple[str, ...]] = {
    "a hint is kept": ("hints_kept",),
    "a hint goes home": ("hints_delivered",),
    "a hint goes to the other replicas": ("hints_redirected",),
    "a fallback replaces a replica": ("writes_to_fallbacks",),
    "requests go in batches": ("requests_batched",),
    "a request leaves its batch": ("requests_separated",),
    "a read is hedged": ("reads_hedged",),
    "a read goes around a silent replica": ("reads_around_silence",),
    "a read repairs a replica": ("read_repairs",),
    "a forward is taken over or repeated": ("forwards_taken_over", "forwards_repeated"),
    "expired work is dropped": ("expired_requests_dropped",),
    "a request waits for its node": ("requests_parked",),
    "a request begins again": ("requests_begun_again",),
    "a put takes a second round": ("puts_in_two_rounds",),
    "a write of a typed value takes a second round": ("cell_writes_in_two_rounds",),
    "a request of an older ring is answered": ("requests_of_an_older_ring",),
    "a peer falls silent": ("peers_silent",),
    "a node notices that it stood still": ("own_stalls",),
    "trees differ": ("partitions_differing",),
    "anti-entropy repairs a record": ("records_received_in_repair",),
    "an exchange is given up": ("exchanges_given_up",),
    "an expired value is deleted": ("expired_values_deleted",),
    "the delete of an expired value has to wait": ("expired_values_postponed",),
    "a record is collected": ("records_collected",),
    "a collection lacks its proof": ("collections_without_proof", "collections_missed"),
    "a store that was set back has missed a collection": ("collections_missed_here",),
    "an old copy of something collected is removed": ("old_copies_removed",),
    "a damaged record is found": ("records_damaged",),
    "a clock too far ahead is refused": ("clock_skew_refused",),
    "an actor is disowned": ("actors_disowned",),
    "a disk is set back": ("restored",),
    "a former incarnation is found": ("former_incarnations_found",),
    "a data directory vanishes": ("detached volume",),
    "a failing disk fences its node": ("fenced by their disks",),
    "a hint is lost, and counted": ("hints_lost",),
    "power takes unsynced writes": ("power lost",),
    "all machines lose power": ("all power lost",),
    "a wipe takes a store": ("wipe",),
    "days pass": ("days passed",),
    "a plan begins": (
        "membership: join begun",
        "membership: leave begun",
        "membership: replace begun",
        "membership: weight begun",
    ),
    "a join comes to its end": ("membership: join finished",),
    "a leave comes to its end": ("membership: leave finished",),
    "a replacement comes to its end": ("membership: replace finished",),
    "a stopped member is given up": ("membership: stopped finished",),
    "a weight changes": ("membership: weight finished",),
    "a plan is aborted": ("membership: abort decided",),
    "n, r and w of a bucket change": ("bucket: quorum decided",),
    "conflicts of a bucket change": ("bucket: conflicts decided",),
    "a record is handed to its keeper": ("strays_handed_over",),
    "a region is cut off": ("region cut",),
    "a region loses its power": ("region down",),
}
"""For each state, the counters that show it. One of them must be above zero."""

ROUTINE_COUNTERS = frozenset({"forwards", "exchanges", "exchange_bytes", "partitions_compared", "probes"})
"""Counters that rise in every healthy cluster, so they do not show that a fault had any effect."""
_TABLE_COUNTERS = (
    "PutItem",
    "UpdateItem",
    "DeleteItem",
    "TransactWriteItems",
    "TransactGetItems",
    "Query",
    "Scan",
    "GetRecords",
)
_REDIS_COUNTERS = ("command", "multi", "script", "pipelined", "GET", "SET", "INCR")
_DATABASE_COUNTERS = ("read", "write", "transfer")
ACKNOWLEDGED_COUNTERS = (
    *(f"{name} ok" for name in ("get", "put", "list", *_REDIS_COUNTERS, *_TABLE_COUNTERS, *_DATABASE_COUNTERS)),
    "deliveries checked",
    "right",
)


def states_of(outcome: Outcome) -> dict[str, int]:
    """Return how often this run reached each state. Omits states that it never reached."""
    return {
        state: times
        for state in EXPECTED_STATES
        if (times := _sum_counters(EXPECTED_STATES[state], outcome.reached, outcome.faults))
    }


def _sum_counters(names: Iterable[str], *counts: Mapping[str, int]) -> int:
    return sum(one.get(name, 0) for name in names for one in counts)


def injected_count(faults: Mapping[str, int]) -> int:
    """Return the number of injected faults, without withheld faults and follow-up notes."""
    return _sum_counters(ALL_KINDS, faults)


def unreached_states(states: Iterable[str], runs: int, options: SimOptions) -> list[str]:
    """Return the expected states that were never reached. Empty unless the batch was long and had every kind of
    fault."""
    if options.workload != "storage" or runs < LONG_BATCH_RUNS or set(options.faults) != set(KINDS):
        return []
    reached = set(states)
    return [state for state in EXPECTED_STATES if state not in reached]


def idle_reason(outcome: Outcome, options: SimOptions) -> str:
    """Return why this run counts as idle, or "" if it does not."""
    if options.workload == "peak":
        return "" if outcome.figures.get("overloaded") else "no node was overloaded"
    acknowledged = _sum_counters(ACKNOWLEDGED_COUNTERS, outcome.operations)
    if acknowledged < OPERATIONS_MIN:
        return f"only {acknowledged} operations were acknowledged"
    if options.workload == "mixed":
        return ""  # Some seeds have no faults on purpose.
    if options.faults and not injected_count(outcome.faults):
        return "no fault was injected, although faults were enabled"
    if options.faults and not any(times for name, times in outcome.reached.items() if name not in ROUTINE_COUNTERS):
        return "no node counted anything but plain requests"
    return ""
