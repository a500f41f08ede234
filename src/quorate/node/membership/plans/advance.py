"""When the next stage of a plan may be decided, and why no acknowledged write is missed by a read of R+W>N.

What is proven: a read with R that succeeds sees every write that was acknowledged with W before the read began, if
both count only homes (strict, or all homes in reach) and R + W is above the number of replicas; whichever versions of
the ring the two coordinators go by, the newest or any older one. And, for any W: no acknowledged write is on none but
nodes that have dropped it.

What it rests on. O and A are the replicas of a partition before and after; o and a, how many they are; versions of the
ring are s (steady, O), 1 (READ_OLD), 2 (READ_NEW), 3 (steady, A). CONNECT, between s and 1, is served like s,
and below it counts as s.

  F  *Fencing*: a replica carries out a request of version v only while it goes by v itself. It refuses one of an older
     version (`STALE_RING`), and takes over a newer ring, durably, before it does what is asked under it. Its version
     never goes back. This holds for the coordinator's own copy as well.
  T  A write is acknowledged by the rule of its coordinator's version: W of each side (`joint.py`).
  P  a ≥ o, for every n that stays as it is: plans that leave fewer replicas are refused (`plan.py`).
  S  *Filling*: a newcomer, in A and not in O, counts a comparison with a replica of O only if both went by version 1
     (or later) when it began; after it, the newcomer has all that the other held then. A replica that is being filled
     itself, after its disk was lost, is no source.
  D  A node drops what it holds of a partition only when it has taken over a steady ring that does not place it there.

The rule. Version 2 may be decided when each newcomer is filled from o − W + 1 of O. Version 3 may be decided when
o − R + 1 of O have confirmed version 2 (or later). In both, for every R and W in use, and every partition.

Why it is enough, by the version of the write and that of the read:

  same                        W and R of the same side meet.
  write older, s → 1          the sides that were written and are read are both O: they meet in a node that took the
                              write, before the read began, and still has it (D).
  1 → 2, 1 → 3, 2 → 3         both have A in common: likewise.
  s → 2, s → 3                The write has W nodes X of O, each of which took it before it went by 1 (F). The o−W+1
                              sources of a newcomer meet X in a node that went by 1 when it was compared (S): so each
                              newcomer has it. X ∩ A still has it, too. X lacks at most |O∖A| of them, so at least
                              W − |O∖A| + |A∖O| = W + a − o nodes of A have it, and at most o − W have not; a read asks
                              R > N − W ≥ o − W of A, and meets one that has. This also bars a write from being
                              acknowledged by s later: its W nodes would have to be ones that go by s still, and only
                              W − 1 are left.
  write newer, 1 → s, 2 → s,  the write has W of O at the newer version, acknowledged before the read began. R of O
  2 → 1                       that still go by the older one do not exist (F).
  3 → s, 3 → 1                The write has nobody in O∖A. But version 3 was decided, so o−R+1 of O go by 2 or later,
                              and only R − 1 are left who would answer a read of s or 1.
  3 → 2                       A in common.
  several plans               By induction. After a plan, at least W of A (a ≥ o, by P) have each write of before; so
                              A takes the place of O, and those holders the place of X. Readers of older plans stay
                              barred, since versions do not go back.
  abort, 1 → s'               every write of 1 has W of O; s' reads O. Needs nothing. A newcomer may drop what it got.

It is not more than enough: with one source or one confirmation less, a schedule exists that loses a write or misses
one. The tests find them.

*Buckets whose n, r or w the plan changes*. The side before goes by the old ones, N, R and W, the
side after by the new ones, n, r and w: a write needs W of O and w of A, a read R of O or r of A. What rests on a ≥ o
above, or on a W that stays the same, does not hold for them: n may shrink, and where W was 1, an old write may be on a
single replica that r = 2 others do not meet. So not only newcomers are filled but every replica of A, from o − W + 1 of
O, of which it may be one itself; and version 2 may be decided when at least k = max(a − r + 1, w) of A are filled.

  s → 2, s → 3                The sources of a filled replica meet X in a node that went by 1: so it has the write. At
                              most a − k < r of A may lack it, and a read asks r.
  1, 2, 3 → 2, 3              The write has w of A.
  s, 1, 2 → s, 1              The write has W of O.
  3 → s, 3 → 1                As above, by the old R.
  several plans               k ≥ w of A have each write of before, and w of A each later one: they take the place of X.

Members that are not down are waited for beyond k, and newcomers always, since until then the plan can be aborted. A
member that is down holds up no change of properties, as long as k others are there.

*A region that becomes the first* (`Transition.fills_next_first`) is filled from the one that was, as A from O. It keeps
the bucket already, so a member that is down is not waited for if a majority of A is filled.

A member of O that has *stopped* for good (the operator's word, not an opinion) answers no read, so it counts as one
that has confirmed. It is no source: what only stopped nodes have is lost, and the rule becomes min(o − W + 1, all that
live), which is the same unless W ≤ the number of stopped ones. A replica whose copy was lost, and which is being
filled, is no source either, and what only such replicas had is lost as well. With f copies lost a write is still on W −
f of the o − f others, and o − W + 1 of these, or all, meet it.

The same rule fills a replica whose own copy was lost (`dynamo.repair.bootstrap`): that copy is one of the f.

Down, which is an opinion, frees nobody. But beyond the rule a newcomer is compared with every replica of O that is not
down, which costs little, and saves what was written with a smaller W than the bucket's, or reached a node only later.

What this asks of others: confirmations are durable (a node whose disk was wiped must learn the newest ring from a
majority before it answers anything); n, r and w of a bucket change by a plan and never while another is under way; what
hints hold for a member that goes is handed to the replicas that come.

Rejected: to wait for every member (one dead node would stop every plan for ever); to wait for readers of
s before version 2 (1 → s and 2 → s need nothing, so it would only cost time); for changed properties, to fill only who
needs it (which of them do depends on all six numbers, and comparing equal replicas costs next to nothing).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from quorate.base.limits import REPLICAS_MAX
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.schemes import Quorum, sources_needed
from quorate.dynamo.ring.transition import Stage
from quorate.node.membership.joint import Change, JointPlacements


class Waiting(msgspec.Struct, frozen=True):
    """What the next stage waits for, as `transfers` shows it."""

    what: Literal["connection", "filling", "confirmation", "remedy"]
    members: tuple[int, ...]
    """Connection and filling: all of them must connect, or be filled. Confirmation: those who have not confirmed;
    `missing` of them would do, as far as the partitions have them in common."""
    missing: int
    """Members that are missing in the partition that lacks the most."""
    partitions: int
    """Partitions that are held up."""

    def text(self, names: Mapping[int, str]) -> str:
        """For a person: `names` maps numbers to names."""
        who = ", ".join(names.get(number, f"member {number}") for number in self.members)
        if self.what == "connection":
            return f"{who} must connect first; until then reads and writes go on as before"
        if self.what == "remedy":
            return f"{who} started with empty disks, and transactions could be half-applied. See `quorate status`"
        waiting = "1 partition waits" if self.partitions == 1 else f"{self.partitions} partitions wait"
        several = self.missing > 1
        if self.what == "filling":
            return f"{waiting} until {who} {'hold' if several else 'holds'} all that the replicas before hold"
        any_of = "" if self.missing == len(self.members) else f"{self.missing} of "
        return f"{waiting} until {any_of}{who} {'confirm' if several else 'confirms'} the ring"


def may_advance(
    placements: JointPlacements,
    confirmed: Mapping[int, int],
    filled: Mapping[int, int],
    quorums: Sequence[Quorum],
    down: Collection[int] = (),
) -> Waiting | None:
    """What `next_stage` of this ring still waits for; None if it may be decided now.

    `confirmed` is the ring version that each member has taken over durably, `filled` the `began` of the plan that it
    last said it is filled for. Both only grow, so what gossip brought earlier errs to the safe side. `quorums` are all
    that are in use, every bucket's and the cluster's defaults. `down`, an opinion, only matters for newcomers that
    are to connect, and where the plan changes a bucket's properties: see the module's text.
    """
    transition = placements.transition
    assert transition is not None, "a steady ring has no next stage"
    if transition.stage == Stage.CONNECT:
        # Not for the proof: from the next stage on, writes may need them.
        away = [
            number for number in transition.joining if number in down or confirmed.get(number, 0) < transition.since
        ]
        return Waiting("connection", tuple(away), len(away), 0) if away else None
    if transition.stage == Stage.READ_NEW:
        return _unconfirmed(placements, confirmed, [quorum for quorum in quorums if quorum.before.overlaps])
    whole = [number for number, began in filled.items() if began == transition.began]
    spared = [number for number in down if number not in transition.joining]
    unfilled: dict[int, bool] = {}
    partitions = 0
    for pair, count, concerned in _concerned(placements, quorums):
        missing = _awaited(placements, pair, whole, spared, concerned)
        unfilled.update(dict.fromkeys(missing, True))
        partitions += count if missing else 0
    if unfilled:
        return Waiting("filling", tuple(sorted(unfilled)), len(unfilled), partitions)
    return _unconfirmed(placements, confirmed, quorums)


def readers_away(placements: JointPlacements, down: Collection[int], quorums: Sequence[Quorum]) -> Waiting | None:
    """Those of `down` without whose confirmations READ_NEW, the next stage, would not end.

    It is better not to begin it then: until it begins, the plan can be taken back.
    """
    transition = placements.transition
    assert transition is not None
    waited_for: dict[int, bool] = {}
    partitions = worst = 0
    for pair, count, concerned in _concerned(placements, quorums):
        away = [number for number in pair[0] if number in down and number not in transition.stopped]
        missing = len(away) - _readers_max(concerned)
        if missing > 0:
            waited_for.update(dict.fromkeys(away, True))
            partitions += count
            worst = max(worst, missing)
    return Waiting("confirmation", tuple(sorted(waited_for)), worst, partitions) if waited_for else None


def held_up_by(placements: JointPlacements, down: Collection[int], quorums: Sequence[Quorum]) -> list[int]:
    """Those of `down` without which the plan cannot pass its stages, even if every other member does its part."""
    transition = placements.transition
    assert transition is not None, "a steady ring waits for nobody"
    needed: dict[int, bool] = {}
    spared = [number for number in down if number not in transition.joining]
    for pair, _, concerned in _concerned(placements, quorums):
        living = [number for number in pair[0] if number not in transition.stopped]
        away = [number for number in living if number in down]
        sources = max(sources_needed(pair[0], living, quorum) for quorum in concerned)
        filled = transition.stage == Stage.READ_NEW
        if (not filled and len(living) - len(away) < sources) or len(away) > _readers_max(concerned):
            needed.update(dict.fromkeys(away, True))
        if not filled:
            whole = [number for number in pair[1] if number not in down]
            needed.update(dict.fromkeys(_awaited(placements, pair, whole, spared, concerned), True))
    return sorted(needed)


def _concerned(placements: JointPlacements, quorums: Sequence[Quorum]) -> Iterable[tuple[Change, int, list[Quorum]]]:
    """(replicas before and after, partitions with them, quorums for which the plan changes anything there)."""
    for scheme in dict.fromkeys(quorum.scheme for quorum in quorums):
        alike = [quorum for quorum in quorums if quorum.scheme == scheme]
        changed = [quorum for quorum in alike if quorum.former is not None]
        for pair, count in (placements.pairs if changed else placements.changes)(scheme).items():
            yield pair, count, alike if pair[0] != pair[1] else changed


def _awaited(
    placements: JointPlacements, pair: Change, whole: Collection[int], spared: Collection[int], alike: Sequence[Quorum]
) -> list[int]:
    """As `_unfilled`. The next first region needs only a majority, because every command that takes reads one."""
    if not placements.moves_only_turns(alike[0].scheme, pair):
        return _unfilled(pair, whole, spared, alike)
    missing = [number for number in pair[1] if number not in whole]
    has_majority = len(pair[1]) - len(missing) >= majority(len(pair[1]))
    return [number for number in missing if not (has_majority and number in spared)]


def _unfilled(pair: Change, whole: Collection[int], spared: Collection[int], quorums: Sequence[Quorum]) -> list[int]:
    """Those of the side after that must be filled and are not."""
    before, after = pair
    newcomers = [number for number in after if number not in before and number not in whole]
    changed = [quorum for quorum in quorums if quorum.former is not None]
    if not changed:
        return newcomers
    missing = [number for number in after if number not in whole]
    if len(after) - len(missing) < max(quorum.filled_min(len(after)) for quorum in changed):
        return missing
    awaited = newcomers if len(changed) < len(quorums) else []
    return [number for number in missing if number not in spared or number in awaited]


def _unconfirmed(
    placements: JointPlacements, confirmed: Mapping[int, int], quorums: Sequence[Quorum]
) -> Waiting | None:
    """The confirmations of this stage that are missing, if any."""
    waited_for: dict[int, bool] = {}
    partitions = worst = 0
    for pair, count, concerned in _concerned(placements, quorums):
        lagging, missing = _lagging(placements, pair, confirmed, concerned)
        if missing > 0:
            waited_for.update(dict.fromkeys(lagging, True))
            partitions += count
            worst = max(worst, missing)
    return Waiting("confirmation", tuple(sorted(waited_for)), worst, partitions) if waited_for else None


def _readers_max(quorums: Sequence[Quorum]) -> int:
    """How many replicas of the side before may lag behind without making a read that could miss a write."""
    return min((quorum.before.r for quorum in quorums if quorum.before.overlaps), default=REPLICAS_MAX + 1) - 1


def _lagging(
    placements: JointPlacements, change: Change, confirmed: Mapping[int, int], quorums: Sequence[Quorum]
) -> tuple[list[int], int]:
    """(replicas before that have not confirmed this stage, how many of them are missing) for one set of replicas."""
    transition = placements.transition
    assert transition is not None
    before = change[0]
    living = [number for number in before if number not in transition.stopped]
    lagging = [number for number in living if confirmed.get(number, 0) < transition.since]
    if transition.stage == Stage.READ_OLD:
        needed = max(sources_needed(before, living, quorum) for quorum in quorums)
        return lagging, needed - (len(living) - len(lagging))
    return lagging, len(lagging) - _readers_max(quorums)
