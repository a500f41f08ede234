"""Finds what an operator's call would destroy, and changes nothing (`interface.previews`)."""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from quorate.api.admin.caller import Caller
from quorate.api.admin.dispatch import perform
from quorate.base.errors import CallerError, Unavailable
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.data.failures import Failed
from quorate.data.tables import protection
from quorate.dynamo.ring.buckets import DEFAULTS, DROP_SIBLINGS, USE_DEFAULT
from quorate.interface.calls import access, backups, buckets, members, restores
from quorate.interface.calls.call import AdminCall
from quorate.interface.previews.property_changes import property_stakes
from quorate.interface.previews.removals import removal_stakes
from quorate.interface.previews.rollbacks import exchanged_keys, missing_keys
from quorate.interface.previews.stakes import Stake
from quorate.interface.undo import RemovalForecast
from quorate.metadata.bucket_epochs import Author

_FIXED_WARNINGS: Final[dict[type, str]] = {
    buckets.DropIndex: "Queries of this index will fail. Creating it again reads all keys of the bucket",
    buckets.DisableFeed: "The feed's readers lose their positions, and the changes that they have not read",
    buckets.SwapEpochs: "This replaces all keys of these buckets, and discards those that they keep for a rollback",
    buckets.CancelEpoch: "This discards the keys that the load has stored so far",
    buckets.PruneEpoch: "This discards the keys that are kept for a rollback",
    restores.AbortRestore: "This discards the keys that the restore has staged so far",
    restores.DeleteKeys: "This deletes these keys for good",
    access.DeleteUser: "The user's clients lose their access",
    backups.PruneBackups: "This deletes older backups for good",
    backups.StopHistory: "Changes are no longer archived, so a restore cannot go to any later second",
}
"""The calls whose consequence does not depend on the cluster's state."""
_ALWAYS_WRITABLE_WARNING: Final = (
    "Transactions on several keys will be refused. Lists and streams, also those kept for a rollback, stay stored, but "
    "cannot be used until conflicts is none again"
)


async def stakes_of_call(call: AdminCall[Any], caller: Caller) -> list[Stake]:
    """Run this as an operation of the caller's session. It raises like one if the call would be refused."""
    try:
        return await _stakes_of_call(call, caller)
    except Unavailable as error:
        raise Failed(Failure("unavailable", str(error))) from None


async def _stakes_of_call(call: AdminCall[Any], caller: Caller) -> list[Stake]:
    match call:
        case buckets.DeleteBucket():
            return await _deletion_stakes(call, caller)
        case buckets.RollBack():
            await protection.check_rollback(caller.session, caller.store, call.bucket, call.id)
            preview = await _ask(caller, buckets.PreviewRollback(call.bucket, call.id))
            return [exchanged_keys(preview), *missing_keys(preview)]
        case buckets.SetBucket():
            return await _change_stakes(call.bucket, call.changes, caller)
        case buckets.SetDefaults():
            return await _change_stakes(DEFAULTS, call.changes, caller)
    return list(map(Stake, await _warnings_of(call, caller)))


async def _warnings_of(call: AdminCall[Any], caller: Caller) -> list[str]:
    match call:
        case members.AbortChange():
            return (await _ask(caller, members.ShowTransfers())).abort_warnings()
        case members.CommitChange():
            plan = await _ask(caller, members.PlanChange(call.change))
            return [*plan.blocked, *plan.warnings]
        case members.ForceRemoval():
            cost = await _ask(caller, members.PreviewForce(call.lost, call.remedy))
            return [members.force_warning(call.lost), *cost.warnings]
    return [_FIXED_WARNINGS[type(call)]] if type(call) in _FIXED_WARNINGS else []


async def _deletion_stakes(call: buckets.DeleteBucket, caller: Caller) -> list[Stake]:
    await protection.check_deletion(caller.session, [call.bucket])
    forecast = await Wait[RemovalForecast | Failure](
        partial(caller.store.admin.undo.forecast_removal, [call.bucket], (), Author("bucket delete"), force=call.force)
    )
    if isinstance(forecast, Failure):
        raise Failed(forecast)
    forced = [Stake("Writes that unreachable members have acknowledged are lost for good")] if call.force else []
    return [*removal_stakes(forecast), *forced]


async def _change_stakes(bucket: bytes, changes: Mapping[str, str], caller: Caller) -> list[Stake]:
    clock = caller.session.database.clock
    stakes = await property_stakes(partial(_ask, caller), bucket, changes, lambda: clock.wall_ms() / 1000)
    if changes.get(DROP_SIBLINGS, "").lower() == "true":
        stakes.append(Stake("Each key loses all but its latest sibling, also among the keys kept for a rollback"))
    if "conflicts" in changes and await _becomes_always_writable(bucket, changes["conflicts"], caller):
        stakes.append(Stake(_ALWAYS_WRITABLE_WARNING))
    return stakes


async def _becomes_always_writable(bucket: bytes, conflicts: str, caller: Caller) -> bool:
    defaults = await _ask(caller, buckets.ShowDefaults())
    before = await _ask(caller, buckets.ShowBucket(bucket)) if bucket else defaults
    after = defaults.conflicts if bucket and conflicts == USE_DEFAULT else conflicts
    return before.uses_consensus and after != "none"


async def _ask[R](caller: Caller, call: AdminCall[R]) -> R:
    result = await perform(call, caller)
    if isinstance(result, Failure):
        raise (CallerError if result.kind == "caller" else Unavailable)(result.message)
    return result
