"""Deletes, loads and rolls back whole buckets. Each operation is one ring change, which gives the bucket another
*epoch*: a generation of its contents (`metadata.bucket_epochs`).

The reply comes when all reachable members use the new ring. An absent member may accept writes to the old contents
until it reconnects. So a client's flush of an always-writable bucket needs all members, and an operator's change is
refused unless the absent members can copy those writes to the new contents later (`replica.late_write_rules`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, check_bucket_name
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.dynamo.gossip.answers import Answers, answers
from quorate.dynamo.ring.buckets import DEFAULTS, majority, read_only_message
from quorate.dynamo.ring.view import BucketView
from quorate.interface.partial_transactions import LostDisks
from quorate.interface.store import Admin, BucketEpochStep
from quorate.metadata.bucket_epochs import BucketEpochs, is_wildcard, names_matching
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.messages import StandingAsk
from quorate.metadata.placement.regions import format_region
from quorate.metadata.view import NodeView
from quorate.net.waits import pause
from quorate.node.admin.reports.inspection import status_reports
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.pressure import RECHECK_MS
from quorate.node.common.parts.write_holds import WriteHolds
from quorate.node.common.ring.confirmation import members_behind
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.obstacles import wait_for_majority
from quorate.node.consistent.transactions.trace_survey import TraceSurvey
from quorate.replica.late_write_rules import REPLY_DELAY_MS, could_acknowledge

BUCKET_CHANGED_TEXT: Final = "the bucket has been deleted or replaced in the meantime"
WRITES_AT_RISK_TEXT: Final = (
    "nothing was changed: unreachable members could still acknowledge writes, which this change would lose. Start "
    "them, or repeat the command with --force if they are stopped"
)
ASK_TIMEOUT_MS: Final = 1_500
RING_SPREAD_WAIT_MS: Final = 3_000
"""How long to wait for the reachable members to use the new ring."""

Change = Callable[[ClusterMetadata, int], BucketEpochs]
"""A function that computes the new bucket epochs from the current metadata and the next ring version. May raise
`CallerError`."""


class BucketEpochChanges(Component):
    """Carries out the commands that delete, empty, load or roll back whole buckets."""

    def __init__(self, node: NodeContext, decisions: RingDecisions, traces: TraceSurvey) -> None:
        super().__init__(node)
        self._trace_survey = traces
        self._decisions = decisions

    def delete(self, buckets: Sequence[bytes], reply: Reply, if_live: int | None = None, force: bool = False) -> None:
        """Delete buckets with all their epochs, as described for `interface.store.ClusterAdmin.delete_buckets`."""

        def deleted(present: ClusterMetadata, version: int) -> BucketEpochs:
            _check_names(buckets)
            table = present.bucket_epochs
            if if_live is not None and any(table.entry(name).live != if_live for name in buckets):
                raise CallerError(BUCKET_CHANGED_TEXT)
            return table.deleted(buckets, version, _read_only_buckets(present, buckets))

        run_command(self._decide_change(buckets, deleted, force), reply)

    def flush(self, holds: WriteHolds, buckets: Sequence[bytes], reply: Reply, spared: Sequence[bytes] = ()) -> None:
        """Empty buckets for a client, as described for `interface.store.ClusterAdmin.flush_buckets`."""

        def flushed(present: ClusterMetadata, version: int) -> BucketEpochs:
            _check_names([name for name in buckets if not is_wildcard(name)])
            functions = [FUNCTIONS_BUCKET] if FUNCTIONS_BUCKET in present.buckets.buckets else []
            return present.bucket_epochs.flushed(
                buckets, version, [*_read_only_buckets(present, buckets), *functions, *spared]
            )

        async def everywhere() -> Admin | Failure:
            kinds = _replication_kinds(self._view, buckets, spared)
            needs_all = not all(one.serialised and not one.converting for one in kinds)
            away = await self._unreachable_members(kinds)
            if away and (needs_all or could_acknowledge(away, _write_quorums(self._view, kinds))):
                return self._peers.failure("unavailable", "nothing was deleted: too many members are unreachable", away)
            if holds.holds_any([*buckets, *names_matching(buckets, holds.until_ms)]):
                return Failure("unavailable", "a backup is being restored")
            result = await self._decide_change(buckets, flushed, spared=spared)
            if needs_all and isinstance(result, Admin) and result.document["unreached"]:
                return Failure("unknown", f"the flush has not reached {', '.join(result.document['unreached'])} yet")
            return result

        run_command(everywhere(), reply)

    async def _unreachable_members(self, kinds: Sequence[BucketView]) -> list[int]:
        """Send each other member a question, and return those that are down or do not answer.

        If they would prevent a change of the buckets `kinds`, wait for those that are only busy.
        """

        def prevent_change(members: list[int]) -> bool:
            return bool(members) and could_acknowledge(members, _write_quorums(self._view, kinds))

        ends_ms = self._ports.clock.monotonic_ms() + COMMAND_WAIT_MS_MAX
        found: Answers = {}
        while True:
            usable = list(filter(self._peers.usable, self._view.other_numbers))
            found |= await answers(self._peers, usable, StandingAsk, ASK_TIMEOUT_MS)
            away = [member for member in self._view.other_numbers if member not in found]
            quiet = list(filter(self._node.pressure.is_quiet, away))
            if not prevent_change(away) or prevent_change(quiet) or self._ports.clock.monotonic_ms() >= ends_ms:
                return away
            await pause(self._ports, RECHECK_MS)

    async def _members_behind(self, members: list[int], version: int) -> list[int]:
        """Wait until `members` use ring `version`, and return those that do not. Busy members get more time."""
        clock = self._ports.clock
        ends_ms = clock.monotonic_ms() + COMMAND_WAIT_MS_MAX
        while True:
            round_ends_ms = min(ends_ms, clock.monotonic_ms() + RING_SPREAD_WAIT_MS)
            members = await members_behind(self._node, members, version, round_ends_ms, ASK_TIMEOUT_MS)
            if not members or any(map(self._node.pressure.is_quiet, members)) or clock.monotonic_ms() >= ends_ms:
                return members

    def take(self, bucket: bytes, step: BucketEpochStep, staged: int, reply: Reply, force: bool = False) -> None:
        """Take one step of a load or rollback, as described for `interface.store.ClusterAdmin.change_bucket_epoch`."""
        lost = LostDisks()

        def changed(present: ClusterMetadata, version: int) -> BucketEpochs:
            _check_names([bucket])
            table = present.bucket_epochs
            match step:
                case "stage":
                    return table.with_staged(bucket, version)
                case "swap":
                    return table.swapped_in(bucket, staged, version)
                case "cancel":
                    return table.without_staged(bucket, staged, version)
                case "rollback" if staged and table.entry(bucket).changed != staged:
                    raise CallerError(BUCKET_CHANGED_TEXT)
                case "rollback":
                    return _require_whole_transactions(present, table.rolled_back(bucket, version), lost)
                case "prune":
                    return table.without_previous(bucket, version)

        async def taken() -> Admin | Failure:
            nonlocal lost
            if step == "rollback":
                lost = await self._trace_survey.lost_disks()
            if self._view.region_of and step in ("stage", "swap"):
                failure = self._unreachable_region_failure(bucket) or (
                    await self._lagging_region_failure() if step == "swap" else None
                )
                if failure is not None:
                    return failure
            return await self._decide_change([bucket], changed, force or step in ("cancel", "prune"))

        run_command(taken(), reply)

    def _unreachable_region_failure(self, bucket: bytes) -> Failure | None:
        """Return a failure if a region that stores the bucket is unreachable, because that region would miss part of a
        bulk load.
        """
        view = self._view
        placements = [placement for one in view.listed(bucket) for placement in one.placements]
        all_replicas = sorted({member for placement in placements for member in placement.all_replicas})
        reached = {view.region, *(view.region_of.get(member) for member in all_replicas if self._peers.usable(member))}
        if away := [member for member in all_replicas if view.region_of.get(member) not in reached]:
            region = format_region(view.region_of[away[0]])
            return self._peers.failure(
                "unavailable", f"a load needs every region, and {region} cannot be reached", away
            )
        return None

    async def _lagging_region_failure(self) -> Failure | None:
        """Return a failure if any member still holds hints for another region, because that region lacks part of the
        bulk load.
        """
        view, peers = self._view, self._peers
        members = [*filter(peers.usable, view.other_numbers)]
        reports = await status_reports(peers, members, ASK_TIMEOUT_MS)
        owed = {member: report["hints"]["homes"] for member, report in reports.items()}
        owed[self._ports.number] = peers.names(list(self._storage.hints.backlog_by_replica))
        behind = [
            member
            for member in (self._ports.number, *members)
            for holder, names in owed.items()
            if view.region_of.get(holder) != view.region_of.get(member) and view.names.get(member) in names
        ]
        if behind:
            return peers.failure("unavailable", "another region is still receiving the load", sorted(set(behind)))
        return None

    async def _decide_change(
        self, buckets: Sequence[bytes], change: Change, force: bool = False, spared: Sequence[bytes] = ()
    ) -> Admin | Failure:
        """Have the members decide `change`, and reply with the new epochs of the first of `buckets`."""
        view = self._view
        before = decided = view.bucket_epochs

        def following(present: ClusterMetadata) -> ClusterMetadata:
            nonlocal before, decided
            before, decided = present.bucket_epochs, change(present, present.ring.version + 1)
            return replace(present.next_version(), used_bucket_epochs=decided)

        def replaced_kinds() -> list[BucketView]:
            names = [name for name in buckets if name == ALL_BUCKETS or before.live(name) != decided.live(name)]
            return _replication_kinds(view, names, spared)

        if not view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        if failure := self._decisions.refusal(following) or await wait_for_majority(self._node):
            return failure
        away = await self._unreachable_members([] if force else _replication_kinds(view, buckets, spared))
        if (
            away
            and not force
            and could_acknowledge(away, _write_quorums(view, _replication_kinds(view, buckets, spared)))
        ):
            return self._peers.failure("unavailable", WRITES_AT_RISK_TEXT, away)
        reached = [member for member in view.other_numbers if member not in away]
        if any(one.serialised for one in replaced_kinds()):
            await self._node.pause_leaders(reached)
        if failure := await self._decisions.decided(following):
            return failure
        if behind := await self._members_behind(reached, decided.changed):
            return self._peers.failure("unknown", "the change is decided, but not in effect everywhere yet", behind)
        if away and not all(one.serialised for one in replaced_kinds()):
            await pause(self._ports, REPLY_DELAY_MS)
        entry, unreached = decided.entry(buckets[0] if buckets else ALL_BUCKETS), self._peers.names(away)
        return Admin({"live": entry.live, "previous": entry.previous, "staged": entry.staged, "unreached": unreached})


def _check_names(buckets: Sequence[bytes]) -> None:
    for name in buckets:
        if name != ALL_BUCKETS:
            check_bucket_name(name)


def _replication_kinds(view: NodeView, buckets: Sequence[bytes], spared: Sequence[bytes]) -> list[BucketView]:
    """Return one example bucket for each way in which `buckets` are replicated."""
    exceptions = set(spared)
    names = [DEFAULTS if is_wildcard(name) else name for name in buckets]
    names += [name for name in names_matching(buckets, view.named()) if name not in exceptions]
    return list({(one.scheme, one.serialised, one.converting): one for one in map(view.bucket, names)}.values())


def _write_quorums(view: NodeView, kinds: Sequence[BucketView]) -> Iterator[tuple[Sequence[int], int]]:
    """Yield (members, acknowledgements needed) for each group of members that could accept a write to these buckets.

    The bucket's w is ignored, because a request may ask for a lower one. An always-writable bucket is counted as
    needing 2, although one member can accept a write. That is safe, because a member that was cut off alone copies its
    writes to the bucket's new contents when it reconnects, so none is lost.
    """
    for bucket in kinds:
        if bucket.serialised:
            sides = dict.fromkeys([side for one in bucket.placements for side in one.sides or (one.read_replicas,)])
            yield from [(side, majority(len(side))) for side in sides]
            continue
        # Count all members of each region, not only the replicas: any of them can acknowledge a write as a fallback.
        regions = [view.region_of.get(member) for one in bucket.placements for member in one.all_replicas]
        for region in dict.fromkeys(regions):
            members = [member for member in view.names if view.region_of.get(member) == region]
            yield members, min(2, len(members))


def _require_whole_transactions(present: ClusterMetadata, table: BucketEpochs, lost: LostDisks) -> BucketEpochs:
    """Return `table`, the result of a rollback. Raises `CallerError` if the rollback would bring back keys that may
    hold only part of a transaction, because members have lost their disks."""
    if lost.emptied:
        after = lost.exposure(replace(present, used_bucket_epochs=table))
        if not set(after.buckets) <= set(lost.exposure(present).buckets):
            raise CallerError(f"nothing was changed: {lost.notice(present)}")
    return table


def _read_only_buckets(present: ClusterMetadata, buckets: Sequence[bytes]) -> list[bytes]:
    """The read-only buckets, which survive a deletion of all buckets. Raises `CallerError` if one of them is named in
    `buckets`."""
    read_only = [name for name, settings in present.buckets.buckets.items() if settings.read_only]
    if named := [name for name in read_only if name in buckets]:
        raise CallerError(read_only_message(named[0]))
    return read_only
