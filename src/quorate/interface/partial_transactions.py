"""Refuses to remove lost members if a transaction could remain half-applied, unless the operator chooses a remedy.

Each key is replicated on its own. So a `conflicts=none` bucket can lose some writes of a transaction and keep others.
Multi-key transactions leave a flag, a *trace*, on their keys (`values.transactions.traces`).

A bucket is *affected* if it loses writes and has a trace. That holds even if all its replicas are removed, because
former replicas may have copies. A bucket that took part in a transaction across buckets is affected if any
`conflicts=none` bucket loses writes. If a bucket's traces are unknown, it is assumed to have taken part in such a
transaction.

Members that have lost their disks (*emptied* members, `LostDisks`) count like members that are removed by force.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import bucket_name
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.transition import side_of
from quorate.interface.membership import Remedy
from quorate.metadata.bucket_epochs import BucketEpochs
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.losses import LossExtent, format_bucket_names, loss_extents_by_bucket
from quorate.values.transactions.traces import ACROSS_BUCKETS, ANY, UNKNOWN_TRACES, Traces

BUCKETS_NAMED_MAX: Final = 100


class Survey(NamedTuple):
    """The remaining members' answers about their transactions, collected before lost members are removed."""

    traces: Sequence[Traces] = ()
    unfilled: Sequence[int] = ()
    """Members that may have lost writes themselves, and have not finished bootstrapping since."""
    silent: Sequence[int] = ()
    """The members that did not answer."""
    lost_disks: str = ""
    """A warning that members have lost their disks, or empty. It blocks any membership change, because new replicas
    would get incomplete copies."""


class Refusal(NamedTuple):
    """Why a membership change is refused, and the fields of a `Remedy` that would let it begin."""

    reason: str
    options: tuple[str, ...] = ()
    delete_buckets: tuple[str, ...] = ()
    """The value for the option of that name."""


class AffectedBuckets(NamedTuple):
    """The buckets that may hold half-applied transactions, because members have lost their disks."""

    buckets: list[bytes]
    spreads: bool
    """True if a transaction across buckets is affected, so its lost writes may belong to buckets not listed here."""
    replaced: list[bytes]
    """Buckets that were replaced after the loss. Only their old keys, kept for a rollback, are affected."""

    @property
    def names(self) -> frozenset[bytes] | None:
        """The buckets whose older keys must not be served after the disk loss. None means every `conflicts=none`
        bucket."""
        return None if self.spreads else frozenset([*self.buckets, *self.replaced])


class LostDisks(NamedTuple):
    """What one member knows about the members that have lost their disks."""

    emptied: Mapping[int, int] = {}
    """Maps each member that lost its disk to a ring version at which the disk was already lost."""
    version: int = 0
    """`exposure` examines only the disk losses up to this ring version. It evaluates each of them together with all
    later losses."""
    notes: Sequence[Traces] = ()
    silent: Sequence[int] = ()
    """The members that did not answer. `notes` lacks their reports of the buckets that have had transactions."""

    def exposure(self, metadata: ClusterMetadata) -> AffectedBuckets:
        """Find the buckets that may hold half a transaction. A bucket that was replaced after a loss is unaffected."""
        metadata = replace(metadata, buckets=metadata.read_table())
        traces_by_name = _traces_by_name(metadata, [UNKNOWN_TRACES] if self.silent else self.notes)
        found: set[bytes] = set()
        replaced: set[bytes] = set()
        for until in sorted({one for one in self.emptied.values() if one <= self.version}):
            emptied = [member for member, one in self.emptied.items() if one >= until]
            traces = traces_by_name
            if all(member.number in emptied for member in metadata.ring.members):
                # Every member has lost its disk, so a key survives only if some member copied it between two losses.
                # That member has recorded the key's traces, so members that report unknown traces can be ignored.
                traces = _traces_by_name(metadata, [one for one in self.notes if one.all_before < COUNT_MAX])
            for name in _affected_if_exposed(metadata, _losses_if_removed(metadata, emptied), traces):
                entry = metadata.bucket_epochs.entry(name)
                if entry.live <= until:
                    found.add(name)
                elif entry.previous is not None and entry.previous <= until:
                    replaced.add(name)
        spreads = any(traces_by_name.get(name, ANY) & ACROSS_BUCKETS for name in found)
        return AffectedBuckets(sorted(found), spreads, sorted(replaced - found))

    def notice(self, metadata: ClusterMetadata) -> str:
        """Return a message that names the affected buckets and the remedies; empty if no bucket is affected."""
        found = self.exposure(metadata)
        cause = f"because {_member_names_text(metadata, self.emptied)} started with empty disks"
        if self.silent:
            cause += (
                f". Start or remove {_member_names_text(metadata, self.silent)} to find out which buckets have had "
                "transactions"
            )
        accept = "restart the emptied nodes with `--accept-partial-transactions` to keep the keys as they are"
        if found.buckets:
            where = "any conflicts=none bucket" if found.spreads else "these buckets"
            return (
                f"transactions could be half-applied in {format_bucket_list(found.buckets)}, {cause}. The emptied "
                "nodes do"
                f" not vote on {where}, so keys are unavailable. Either delete the named buckets with `quorate bucket"
                f" delete` and restore a backup from before the loss, or {accept}"
            )
        if found.replaced:
            return (
                f"transactions could be half-applied in the previous keys of {format_bucket_list(found.replaced)}, "
                f"{cause}. Either delete those keys with `quorate bucket prune`, or {accept}"
            )
        return ""


def _member_names_text(metadata: ClusterMetadata, numbers: Collection[int]) -> str:
    return ", ".join(member.name for member in metadata.ring.members if member.number in numbers)


def format_bucket_list(names: Sequence[bytes]) -> str:
    """Format bucket names for a message, and abbreviate a long list."""
    more = len(names) - BUCKETS_NAMED_MAX
    return format_bucket_names(names[:BUCKETS_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def is_affected_bucket_moving(
    before: BucketTable, after: BucketTable, table: BucketEpochs, names: Collection[bytes] | None, version: int
) -> bool:
    """True if a `conflicts=none` bucket is changing its replicas or its `conflicts` mode, and has keys that date from
    ring `version` or earlier.

    New replicas would then serve those keys, although they may hold half a transaction. Only the buckets in `names` are
    checked, or all if it is None.
    """
    for name in (
        {DEFAULTS, *before.special_buckets(), *after.special_buckets(), *table.buckets} if names is None else names
    ):
        old, new = before.properties(name), after.properties(name)
        moves = (old.conflicts, old.n, old.regions, old.pin) != (new.conflicts, new.n, new.regions, new.pin)
        if moves and old.uses_consensus and min(table.entry(name).kept()) <= version:
            return True
    return False


def may_have_lost_writes(metadata: ClusterMetadata, emptied: Collection[int]) -> bool:
    """True if these members' lost disks may have held the only copies of a write to a `conflicts=none` bucket."""
    metadata = replace(metadata, buckets=metadata.read_table())
    return any(metadata.buckets.properties(name).uses_consensus for name in _losses_if_removed(metadata, emptied))


def _losses_if_removed(metadata: ClusterMetadata, members: Collection[int]) -> dict[bytes, LossExtent]:
    ring = metadata.ring
    return loss_extents_by_bucket(
        metadata, side_of(ring) if ring.transition is None else ring.transition.before, members
    )


def apply_remedy(begun: ClusterMetadata, remedy: Remedy) -> ClusterMetadata:
    """Delete the buckets that `remedy` names from `begun`, the ring that starts a membership change, and return it.

    Raises `CallerError`.
    """
    names = remedy.bucket_names()
    if not names:
        return begun
    for name in names:
        if not begun.read_table().properties(name).uses_consensus:
            raise CallerError(f"{format_bucket_names([name])} has no transactions, so it need not be deleted")
    return replace(begun, used_bucket_epochs=begun.bucket_epochs.deleted(names, begun.ring.version))


def remedy_warnings(remedy: Remedy) -> list[str]:
    names = remedy.bucket_names()
    found = [f"all keys are deleted in {format_bucket_names(names)}. Restore them from one backup"] if names else []
    return found + ["transactions may remain half-applied"] * remedy.accept_partial_transactions


def find_refusal(begun: ClusterMetadata, survey: Survey, remedy: Remedy) -> Refusal | None:
    """Return the refusal of the membership change that starts with the ring `begun`, if there is one."""
    if survey.lost_disks:
        return Refusal(survey.lost_disks)
    transition = begun.ring.transition
    if transition is None or not transition.stopped or remedy.accept_partial_transactions:
        return None
    members = {member.number: member.name for member in transition.before.members}
    silent = [members[number] for number in survey.silent if number in members]
    unfilled = [members[number] for number in survey.unfilled if number in members]
    if silent:
        survey = survey._replace(traces=[UNKNOWN_TRACES])
    deleted = remedy.bucket_names()
    names = [name for name in _affected_buckets(begun, survey) if name not in deleted]
    if not names:
        return None
    reasons = ["The lost members may have the only copy of some of their writes"]
    if unfilled:
        reasons.append(
            f"{', '.join(unfilled)}: not filled yet, and may lack writes too. After a reboot, retry in a minute"
        )
    if silent:
        reasons.append(f"{', '.join(silent)}: not answering, so any conflicts=none bucket may have had transactions")
    return _refusal_for(names, reasons, remedy)


def _affected_buckets(begun: ClusterMetadata, survey: Survey) -> list[bytes]:
    """Return the buckets that the change could leave with half a transaction.

    `DEFAULTS` stands for all buckets that have no properties of their own.
    """
    transition, table = begun.ring.transition, begun.read_table()
    assert transition is not None, "a plan has begun"
    before = replace(begun, buckets=table)
    exposed = loss_extents_by_bucket(before, transition.before, [*transition.stopped, *survey.unfilled])
    return _affected_if_exposed(before, exposed, _traces_by_name(before, survey.traces))


def _affected_if_exposed(
    metadata: ClusterMetadata, exposed: Collection[bytes], traces: Mapping[bytes, int]
) -> list[bytes]:
    """Return the buckets that may hold half a transaction if those in `exposed` have lost writes. `traces` shows which
    kinds of transaction each bucket has had."""
    table = metadata.buckets
    if not any(table.properties(name).uses_consensus for name in exposed):
        return []
    found = []
    for name, trace in sorted(traces.items()):
        if table.properties(name).uses_consensus and (
            _own_name_or_defaults(metadata, name) in exposed or trace & ACROSS_BUCKETS
        ):
            found.append(name)
    return found


def _own_name_or_defaults(metadata: ClusterMetadata, name: bytes) -> bytes:
    table = metadata.buckets
    return name if name in table.buckets or table.properties(name) != table.properties(DEFAULTS) else DEFAULTS


def _traces_by_name(metadata: ClusterMetadata, notes: Sequence[Traces]) -> dict[bytes, int]:
    generations = metadata.bucket_epochs
    found: dict[bytes, int] = {}
    for traces in notes:
        for stored, trace in traces.buckets.items():
            if not generations.is_dropped(stored):
                found[bucket_name(stored)] = found.get(bucket_name(stored), 0) | trace
    all_before = max([traces.all_before for traces in notes], default=0)
    names = [DEFAULTS, *metadata.buckets.special_buckets(), *generations.buckets]
    return found | {name: ANY for name in names if min(generations.entry(name).kept()) < all_before}


def _refusal_for(names: list[bytes], reasons: list[str], remedy: Remedy) -> Refusal:
    where = f"transactions could remain half-applied in {format_bucket_list(names)}"
    text = f"{where}. {'. '.join(reasons)}. Bring the lost members back, or accept partial transactions"
    if DEFAULTS in names:
        return Refusal(text, ("accept_partial_transactions",))
    further = [name.decode(errors="backslashreplace") for name in names[:BUCKETS_NAMED_MAX]]
    options = ("delete_buckets", "accept_partial_transactions")
    return Refusal(f"{text}, or delete all keys there", options, (*remedy.delete_buckets, *further))
