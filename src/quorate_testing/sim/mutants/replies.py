"""Planted bugs in the replies to reads and listings."""

import inspect
from copy import copy
from typing import Any

from quorate.base.errors import DamagedRecord
from quorate.dynamo.quorum.batch_replica import BatchReplica
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.get_tally import GetTally
from quorate.dynamo.store import bootstrap, records
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.dynamo.store.records import RecordStore
from quorate.node.queries.listing import scanner
from quorate.replica import streamer
from quorate.storage.envelope import HEADER_BYTES, digest_of
from quorate.values.plain import results
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import BIT_FLIP
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_WITH_SLOW_LINKS = SimOptions(nodes=3, seconds=10, clients=10, keys=1, cold_keys=0, faults=("slow link",))
_WHY_SLOW_LINKS = "a replica must coordinate a read while a write of that key is still on its way to it"


@mutant("A read is answered after R-1 replicas.", (Check.STALE_READ, Check.HANDOVER))
def read_stops_one_replica_early(patches: Patches) -> None:
    place = list(inspect.signature(GetOperation.__init__).parameters).index("r") - 1

    def init(self: Any, *arguments: Any) -> None:
        genuine(self, *arguments[:place], max(1, arguments[place] - 1), *arguments[place + 1 :])

    genuine = patches.replace(GetOperation, "__init__", init)


@mutant(
    "Fallbacks answer reads in strict buckets.",
    (Check.STALE_READ,),
    SimOptions(seconds=20, faults=("partition", "isolate", "kill", "one way", "bridge", "ring")),
    "a replica must be reachable from some nodes only",
)
def fallbacks_answer_although_the_bucket_is_strict(patches: Patches) -> None:
    def init(self: Any, parts: Any, restart: Any, bucket: Any, *rest: Any) -> None:
        lenient = copy(bucket)
        lenient.strict = False
        genuine(self, parts, restart, lenient, *rest)

    genuine = patches.replace(GetOperation, "__init__", init)


@mutant(
    "The replica that a hedged read asks counts towards r when it is asked, and again when it answers.",
    (Check.STALE_READ, Check.HANDOVER),
    _WITH_SLOW_LINKS,
    _WHY_SLOW_LINKS,
)
def a_hedge_counts_twice(patches: Patches) -> None:
    def on_slow(self: Any, *times: float) -> None:
        unasked = len(self.tally.unasked)
        genuine(self, *times)
        if len(self.tally.unasked) < unasked:
            self.tally.needed = max(1, self.tally.needed - 1)
            self._apply_verdict(self.tally.verdict())

    genuine = patches.replace(GetOperation, "_on_slow", on_slow)


@mutant("A read returns the first full record, even if the digests differ.", (Check.STALE_READ, Check.HANDOVER))
def digests_that_differ_are_not_looked_into(patches: Patches) -> None:
    def verdict(self: Any) -> Any:
        for member, digest in self.answers.items():
            if digest not in self.bodies:
                self.answers[member] = next(iter(self.answers.values()))
        return genuine(self)

    genuine = patches.replace(GetTally, "verdict", verdict)


@mutant(
    "A replica confirms every digest in a peer batch of reads.",
    (Check.STALE_READ, Check.HANDOVER),
    _WITH_SLOW_LINKS,
    _WHY_SLOW_LINKS,
)
def a_batch_of_reads_is_confirmed_unseen(patches: Patches) -> None:
    patches.replace(BatchReplica, "_has_digest", lambda self, key, digest: True)


@mutant("Reads return expired values.", (Check.RESURRECTION,))
def expired_values_are_answered(patches: Patches) -> None:
    def live(record: Any, now_ms: int) -> Any:
        return genuine(record, 0)

    genuine = patches.replace(results, "live_siblings", live)


@mutant(
    "Listings contain deleted and expired keys.",
    (Check.LISTING,),
    SimOptions(nodes=3, seconds=12, clients=10, faults=()),
    "few requests are listings, and a loss of data excuses them",
)
def what_is_dead_is_listed(patches: Patches) -> None:
    patches.replace(scanner, "has_live_value", lambda record, now_ms: bool(record.siblings))


@mutant(
    "The checksums of stored records are not verified.",
    (Check.FAILED_WRITE, Check.CONVERGENCE, "record", "exception"),
    SimOptions(seconds=20, faults=(BIT_FLIP,)),
    "few faults flip a bit",
)
def damaged_records_are_returned(patches: Patches) -> None:
    def unpack(key: bytes, stored: bytes) -> tuple[int, int, bytes]:
        body = stored[HEADER_BYTES:]
        return digest_of(key, body), int.from_bytes(stored[HEADER_BYTES - 8 : HEADER_BYTES], "big"), body

    patches.replace(records, "unpack", unpack)
    patches.replace(streamer, "unpack", unpack)


@mutant(
    "A damaged record reads as absent, and is not repaired.",
    (Check.CONVERGENCE, Check.HASH_TREES, Check.STALE_READ, Check.LOST_WRITE, Check.HANDOVER),
    SimOptions(seconds=20, faults=(BIT_FLIP,)),
    "few faults flip a bit",
)
def damage_reads_as_nothing(patches: Patches) -> None:
    def read(self: Any, key: bytes, remember: bool = True) -> Any:
        try:
            return genuine(self, key, remember)
        except DamagedRecord:
            return None

    genuine = patches.replace(RecordStore, "read", read)
    patches.replace(RecordStore, "on_damaged", lambda self, key: None)


@mutant(
    'Fallbacks count towards "not found".',
    (Check.NOT_FOUND,),
    SimOptions(seconds=20, faults=("homes",)),
    "all replicas of a key must be unreachable at the same time",
)
def fallbacks_say_not_found(patches: Patches) -> None:
    patches.replace(GetTally, "proves_absence", lambda self: True)


@mutant(
    "A node with a new disk answers reads before it is filled.",
    (Check.NOT_FOUND, Check.STALE_READ),
    SimOptions(seconds=20, faults=("wipe", "homes")),
    "a disk must be lost, and a third replica must have missed the write",
    "the node also refuses while others keep hints for it, which covers nearly every seed; a scenario covers it",
)
def an_empty_store_answers_as_if_it_were_filled(patches: Patches) -> None:
    patches.replace(Bootstrap, "holds_back", lambda self, partition, n: False)


@mutant(
    "A new disk counts as filled after a comparison with the reachable replicas only.",
    (Check.NOT_FOUND, Check.STALE_READ),
    SimOptions(seconds=40, faults=("wipe", "kill", "isolate", "partition", "slow link")),
    "a disk must be lost while the only other replica with a write is unreachable",
    "it needs several faults at the same time; a scenario covers it",
)
def a_new_disk_is_filled_from_whoever_is_there(patches: Patches) -> None:
    def awaited(replicas: Any, compared: Any, lost: Any, down: Any, *rest: Any) -> Any:
        found = genuine(replicas, compared, lost, down, *rest)
        return [] if compared and all(member in down for member in found) else found

    genuine = patches.replace(bootstrap, "sources_awaited", awaited)
