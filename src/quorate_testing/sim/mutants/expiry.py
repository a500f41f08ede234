"""Planted bugs in the deletion of expired values. `tests/guarantees/deletes/test_expired_values.py` catches each."""

from typing import Any

from msgspec.structs import replace

from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.record import Context, Record, encode_record
from quorate.node.common import conditional_delete
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.get import result_of, without_expired_in_context
from quorate.node.upkeep.tombstones import expired_values
from quorate.node.upkeep.tombstones.expired_values import ExpiredValues
from quorate.replica.new_versions import NodeVersions
from quorate.storage.commit_queue import no_waiter
from quorate.values.requests import PutRequest
from quorate.values.versions.delete_causes import EXPIRED
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_NEEDS_QUIET_KEY = "a key must rest for seconds after a race that a partition hides; a scenario covers it"


@mutant(
    "A replica empties its expired copy, and writes no new version.",
    (Check.RESURRECTION,),
    unseen_because="a peer's whole copy wins the merge, which only costs space; a scenario covers it",
)
def expired_values_are_emptied_in_place(patches: Patches) -> None:
    async def empty(node: NodeContext, key: bytes, digest: int, cause_of: object) -> bool:
        found = node.storage.records.previous(key)
        if found.record is not None:
            emptied = replace(found.record, siblings=[replace(one, value=b"") for one in found.record.siblings])
            node.storage.records.write(key, encode_record(emptied), found.marker, False, no_waiter, None, found.digest)
        return True

    patches.replace(expired_values, "delete_if_unchanged", empty)


@mutant("A replica deletes an expired value without asking the others.", ("life",), unseen_because=_NEEDS_QUIET_KEY)
def expiry_trusts_one_replica(patches: Patches) -> None:
    async def holders_of(self: Any, expired: list[Any]) -> dict[bytes, set[int]]:
        return {one.key: set(filter(self._peers.usable, self._view.names)) for one in expired}

    patches.replace(ExpiredValues, "_holders_of", holders_of)


@mutant("A value is deleted that an unreachable replica may have extended.", ("life",), unseen_because=_NEEDS_QUIET_KEY)
def expiry_ignores_unreachable_replicas(patches: Patches) -> None:
    patches.replace(expired_values, "may_be_extended_elsewhere", lambda *arguments: False)


@mutant("The delete of an expired value beats concurrent writes.", (Check.LOST_WRITE,), unseen_because=_NEEDS_QUIET_KEY)
def expiry_is_not_backdated(patches: Patches) -> None:
    def draft(self: NodeVersions, key: bytes, request: PutRequest, ttl_ms: int, replaces_all: bool) -> Draft:
        made: Draft = genuine(self, key, replace(request, condition=0), ttl_ms, replaces_all)
        return made

    genuine = patches.replace(NodeVersions, "_draft", draft)


@mutant(
    "The delete of an expired value uses a read's context, which spares that value while a member is away.",
    (Check.TOMBSTONES,),
    unseen_because="it only costs space; a scenario covers it",
)
def expiry_uses_the_context_of_a_read(patches: Patches) -> None:
    def context_of_read(node: NodeContext, key: bytes, record: Record) -> Context:
        now_ms = node.ports.clock.wall_ms()
        return without_expired_in_context(node, key, record, result_of(record, key, now_ms, False), now_ms).context

    patches.replace(conditional_delete, "_context_of_all", context_of_read)


@mutant(
    "An older value returns once an expired SET is deleted.", (Check.RESURRECTION,), unseen_because=_NEEDS_QUIET_KEY
)
def expiry_uncovers_older_values(patches: Patches) -> None:
    patches.replace(expired_values, "cause_of", lambda record: EXPIRED)
