"""Decides when a plan may enter its next stage, and proves that this loses no acknowledged write.

**Claim.** If R + W > N and only replicas count (no fallbacks), a successful read sees every write that was acknowledged
before it began, whichever ring versions the two coordinators use. For any W, some replica always keeps each
acknowledged write.

O and A are a partition's replicas before and after the plan, and o and a their numbers. The ring versions are s (steady
on O, including CONNECT), 1 (READ_OLD), 2 (READ_NEW) and 3 (steady on A). The proof assumes:

    F  A replica executes a request only under the request's ring version, stores a newer ring before using it,
       and never returns to an older one. This includes the coordinator's own copy.
    T  A write needs W acknowledgements from each side of its coordinator's ring (`joint`).
    P  a ≥ o, unless the plan changes n itself. Other plans are refused (`plan`).
    S  A new replica counts a comparison with a source only if both used version 1 or later when it began. It then
       has all that the source held. A replica that is itself recovering from a lost disk is no source.
    D  A node drops a partition only under a steady ring that does not place it there.

**Rule.** Version 2 may be decided when each new replica has bootstrapped from o − W + 1 of O. Version 3 may be decided
when o − R + 1 of O have confirmed version 2. Both must hold for every partition, and for every R and W in use.

**Proof**, by the version of the write → the version of the read:

    equal; s → 1          Write and read quorums of the same side intersect, in a node that still has the write (D).
    1 → 2; 1, 2 → 3       Likewise, in A.
    3 → 2                 Likewise, in A.
    s → 2, 3              W nodes X of O took the write before they used 1 (F). Each new replica's o − W + 1 sources
                          intersect X, so it has the write (S). X ∩ A has it too. So at most o − W nodes of A lack it,
                          and R > o − W. Nor can a later write succeed under s: at most W − 1 of O still use s.
    1, 2 → s; 2 → 1       W of O use the newer version, so fewer than R can answer under the older one (F).
    3 → s, 1              o − R + 1 of O use 2 or later, so at most R − 1 can answer.
    after an abort        Every write under 1 reached W of O.
    several plans         After a plan, at least W of A hold each earlier write (P), so A takes the place of O.

The rule is tight: with one source or one confirmation fewer, the tests find a schedule that misses a write.

**If the plan changes N, R, W to n, r, w**, a write needs W of O and w of A, and a read R of O or r of A. P may fail, so
*every* replica of A bootstraps from o − W + 1 of O, counting itself. Version 2 needs k = max(a − r + 1, w) of them to
have finished. Then fewer than r of A lack an old write, which covers s → 2, 3, and at least w hold it, which covers
several plans. The other cases are unchanged. Beyond k, the plan waits for joining members and reachable ones, but only
briefly for those of O.

**A region that becomes a bucket's first** bootstraps from the previous first region, as A does from O. It already
stores the bucket, so the plan does not wait for an unreachable member once a majority of A has finished.

**Lost members.** A member that the operator has declared stopped answers no reads, so it counts as having confirmed. It
is no source, and neither is a replica that has lost its disk; writes that only such nodes held are lost. With f of
them, a write is still on W − f of the other o − f, so min(o − W + 1, o − f) sources suffice. The same rule rebuilds a
replica after the loss of its own disk (`dynamo.store.bootstrap`).

In an *automatic* plan, the member is only presumed dead. It does not count as having confirmed, because it could still
form a read quorum with an outdated replica.

The rule is not relaxed for a member that is merely unreachable. Beyond the rule, a new replica also compares itself
with every reachable replica of O, which saves writes that used a lower W than the bucket's.

The proof also requires that a node with a wiped disk learns the newest ring before it answers, that n, r and w change
only by a plan, and that hints for a leaving member are delivered to the new replicas.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from quorate.base.limits import REPLICAS_MAX
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.schemes import Quorum, sources_needed
from quorate.dynamo.ring.transition import Stage, Transition
from quorate.metadata.placement.joint import Change, JointPlacements


class StageBlocker(msgspec.Struct, frozen=True):
    """What the next stage of a plan is waiting for, as `quorate transfers` shows it."""

    what: Literal["connection", "bootstrap", "confirmation", "remedy", "handover"]
    members: tuple[int, ...]
    """The members that the plan waits for. If `what` is "confirmation", it may need only `missing` of them."""
    missing: int
    """How many members must still act. For confirmations, the count is that of the partition that lacks the most."""
    partitions: int
    """The number of partitions that wait for these members."""

    def text(self, names: Mapping[int, str]) -> str:
        """Return a sentence for the operator. `names` maps member numbers to names."""
        who = ", ".join(names.get(number, f"member {number}") for number in self.members)
        if self.what == "connection":
            return f"{who} must connect first; until then, reads and writes use the old replicas"
        if self.what == "handover":
            return f"{who} must hand their last conflicts=none writes to the new replicas"
        if self.what == "remedy":
            return f"{who} started with empty disks, and transactions could be half-applied. See `quorate status`"
        waiting = "1 partition waits" if self.partitions == 1 else f"{self.partitions} partitions wait"
        several = self.missing > 1
        if self.what == "bootstrap":
            return f"{waiting} until {who} {('hold' if several else 'holds')} all data of the old replicas"
        any_of = "" if self.missing == len(self.members) else f"{self.missing} of "
        return f"{waiting} until {any_of}{who} {'confirm' if several else 'confirms'} the ring"


def may_advance(
    placements: JointPlacements,
    confirmed: Mapping[int, int],
    bootstrapped: Mapping[int, int],
    quorums: Sequence[Quorum],
    down: Collection[int] = (),
    spares_old_replicas: bool = False,
) -> StageBlocker | None:
    """Return what the plan's next stage is waiting for, or None if it may be decided now.

    `confirmed` maps each member to the newest ring version that it has stored. `bootstrapped` maps each member to the
    last plan whose data it has copied, identified by `Transition.began`. Both values only grow, so outdated ones can
    only delay the plan. `quorums` are those of all buckets. `down` are the members that this node cannot reach.
    With `spares_old_replicas`, a replica that stays is awaited only if the proof needs it.
    """
    transition = placements.transition
    assert transition is not None, "a steady ring has no next stage"
    if transition.stage == Stage.CONNECT:
        # Wait until the joining members are connected, because writes may need their acknowledgements from the next
        # stage on. This is for availability; the proof does not depend on it.
        away = [
            number for number in transition.joining if number in down or confirmed.get(number, 0) < transition.since
        ]
        return StageBlocker("connection", tuple(away), len(away), 0) if away else None
    if transition.stage == Stage.READ_NEW:
        return _unconfirmed_replicas(placements, confirmed, [quorum for quorum in quorums if quorum.before.overlaps])
    whole = [number for number, began in bootstrapped.items() if began == transition.began]
    spared = [number for number in down if number not in transition.joining]
    unfilled: dict[int, bool] = {}
    partitions = 0
    for pair, count, concerned in _affected_replica_sets(placements, quorums):
        skipped = [*spared, *pair[0]] if spares_old_replicas else spared
        missing = _awaited_bootstraps(placements, pair, whole, skipped, concerned)
        unfilled.update(dict.fromkeys(missing, True))
        partitions += count if missing else 0
    if unfilled:
        return StageBlocker("bootstrap", tuple(sorted(unfilled)), len(unfilled), partitions)
    return _unconfirmed_replicas(placements, confirmed, quorums)


def unreachable_readers(
    placements: JointPlacements, down: Collection[int], quorums: Sequence[Quorum]
) -> StageBlocker | None:
    """Return the unreachable old replicas that would keep the plan from leaving READ_NEW, or None.

    If there are any, the plan should stay in READ_OLD, where it can still be aborted.
    """
    transition = placements.transition
    assert transition is not None

    def lacking(before: Sequence[int], concerned: list[Quorum]) -> tuple[list[int], int]:
        away = [number for number in before if number in down and number not in transition.stopped]
        return away, len(away) - _outdated_replicas_max(transition, before, concerned)

    return _missing_confirmations(placements, quorums, lacking)


def members_blocking_plan(placements: JointPlacements, down: Collection[int], quorums: Sequence[Quorum]) -> list[int]:
    """Return the members among `down` without which the plan cannot finish, even if all others do their part."""
    transition = placements.transition
    assert transition is not None, "a steady ring waits for nobody"
    needed: dict[int, bool] = {}
    spared = [number for number in down if number not in transition.joining]
    for pair, _, concerned in _affected_replica_sets(placements, quorums):
        living = [number for number in pair[0] if number not in transition.stopped]
        away = [number for number in living if number in down]
        sources = max(sources_needed(pair[0], living, quorum) for quorum in concerned)
        bootstrapped = transition.stage == Stage.READ_NEW
        outdated_max = _outdated_replicas_max(transition, pair[0], concerned)
        if (not bootstrapped and len(living) - len(away) < sources) or len(away) > outdated_max:
            needed.update(dict.fromkeys(away, True))
        if not bootstrapped:
            whole = [number for number in pair[1] if number not in down]
            needed.update(dict.fromkeys(_awaited_bootstraps(placements, pair, whole, spared, concerned), True))
    return sorted(needed)


def _affected_replica_sets(
    placements: JointPlacements, quorums: Sequence[Quorum]
) -> Iterable[tuple[Change, int, list[Quorum]]]:
    """For each replica set that the plan affects, yield ((old, new replicas), number of partitions, quorums)."""
    for scheme in dict.fromkeys(quorum.scheme for quorum in quorums):
        alike = [quorum for quorum in quorums if quorum.scheme == scheme]
        changed = [quorum for quorum in alike if quorum.former is not None]
        for pair, count in (placements.pairs if changed else placements.changes)(scheme).items():
            yield pair, count, alike if pair[0] != pair[1] else changed


def _awaited_bootstraps(
    placements: JointPlacements, pair: Change, whole: Collection[int], spared: Collection[int], alike: Sequence[Quorum]
) -> list[int]:
    """Return the new replicas in `pair` whose bootstrap the plan must still wait for.

    `whole` are the members that have finished, and `spared` the unreachable ones that are not joining. If the plan only
    changes which region orders commands such as LPOP, a majority of the replicas is enough, because those commands read
    a majority. The plan then does not wait for those in `spared`.
    """
    if not placements.moves_only_leases(alike[0].scheme, pair):
        return _unfilled_replicas(pair, whole, spared, alike)
    missing = [number for number in pair[1] if number not in whole]
    has_majority = len(pair[1]) - len(missing) >= majority(len(pair[1]))
    return [number for number in missing if not (has_majority and number in spared)]


def _unfilled_replicas(
    pair: Change, whole: Collection[int], spared: Collection[int], quorums: Sequence[Quorum]
) -> list[int]:
    """Return the new replicas in `pair` that must still bootstrap. `whole` are the members that have finished.

    If only n, r or w changes, the members in `spared` are skipped once enough others have finished.
    """
    before, after = pair
    newcomers = [number for number in after if number not in before and number not in whole]
    changed = [quorum for quorum in quorums if quorum.former is not None]
    if not changed:
        return newcomers
    missing = [number for number in after if number not in whole]
    if len(after) - len(missing) < max(quorum.bootstrapped_min(len(after)) for quorum in changed):
        return missing
    awaited = newcomers if len(changed) < len(quorums) else []
    return [number for number in missing if number not in spared or number in awaited]


def _unconfirmed_replicas(
    placements: JointPlacements, confirmed: Mapping[int, int], quorums: Sequence[Quorum]
) -> StageBlocker | None:
    """Return the old replicas that must still confirm the current stage's ring, or None if enough have."""
    transition = placements.transition
    assert transition is not None

    def lacking(before: Sequence[int], concerned: list[Quorum]) -> tuple[list[int], int]:
        living = [number for number in before if number not in transition.stopped]
        lagging = [number for number in living if confirmed.get(number, 0) < transition.since]
        if transition.stage == Stage.READ_OLD:
            needed = max(sources_needed(before, living, quorum) for quorum in concerned)
            return lagging, needed - (len(living) - len(lagging))
        return lagging, len(lagging) - _outdated_replicas_max(transition, before, concerned)

    return _missing_confirmations(placements, quorums, lacking)


def _missing_confirmations(
    placements: JointPlacements,
    quorums: Sequence[Quorum],
    lacking: Callable[[Sequence[int], list[Quorum]], tuple[list[int], int]],
) -> StageBlocker | None:
    """Return the confirmations that the plan still waits for in any partition, or None.

    For one partition, `lacking` returns the old replicas that have not confirmed the ring, and how many of them must.
    """
    waited_for: set[int] = set()
    partitions = worst = 0
    for pair, count, concerned in _affected_replica_sets(placements, quorums):
        lagging, missing = lacking(pair[0], concerned)
        if missing > 0:
            waited_for.update(lagging)
            partitions += count
            worst = max(worst, missing)
    return StageBlocker("confirmation", tuple(sorted(waited_for)), worst, partitions) if waited_for else None


def _outdated_replicas_max(transition: Transition, before: Sequence[int], quorums: Sequence[Quorum]) -> int:
    """Return how many living replicas of `before` may still use an older ring: R − 1, too few to answer a read.

    R is the smallest r among the `quorums` with R + W > N. The other quorums promise no fresh reads, and set no limit.
    """
    r = min((quorum.before.r for quorum in quorums if quorum.before.overlaps), default=REPLICAS_MAX + 1)
    presumed_dead = sum(number in transition.stopped for number in before) if transition.automatic else 0
    return max(0, r - 1 - presumed_dead)
