"""Planted bugs: each class is a node that breaks one of the numbered invariants in the docstring of `protocol`."""

from collections.abc import Iterable

from quorate_testing.models.groups.protocol import (
    Accepted,
    Group,
    Leadership,
    Node,
    Records,
    Reply,
    Request,
    Ring,
    Tail,
    Term,
    Values,
    Waiting,
)


class BreaksPromises(Node):
    """Breaks invariant 1: accepts a tail from an old term, although it has promised a higher term."""

    def may_accept(self, group: Group, term: Term) -> bool:
        return term >= self.replica(group).tail.term


class AdoptsLongestTail(Node):
    """Breaks invariant 1: in a takeover, adopts the longest tail instead of the tail with the highest term."""

    def latest(self, tails: Iterable[Tail]) -> Tail:
        return max(tails, key=lambda tail: (tail.end, tail.term, tail.floor))


class ReadsWithoutRound(Node):
    """Breaks invariant 2: answers a read without confirming with a majority that it is still the leader."""

    def hold(self, lead: Leadership, reply: Reply, tail: Tail) -> None:
        if reply.request.writes:
            super().hold(lead, reply, tail)
        else:
            self.network.reply(reply._replace(holders={self.number: self.writes}))


class RepeatsWithoutSync(Node):
    """Breaks invariant 2: answers the retry of a synced write without waiting for a sync, because the retry itself
    wrote nothing."""

    def hold(self, lead: Leadership, reply: Reply, tail: Tail) -> None:
        is_repeat = any(one.reply.request == reply.request for one in lead.waiting)
        lead.waiting.append(Waiting(reply, lead.serial + 1, tail.end if reply.request.synced and not is_repeat else -1))


class AppliesUnsynced(Node):
    """Breaks invariant 3: applies entries that are decided, but that no majority has synced."""

    def on_accepted(self, sender: int, message: Accepted) -> None:
        super().on_accepted(sender, message)
        lead = self.leadership(message.group)
        if lead and message.group.majority_reached(one.serial for one in lead.accepted.values()) == lead.serial:
            self.durable[message.group] = self.replica(message.group).tail.end


class RaisesFloorAlone(Node):
    """Breaks invariant 4: drops entries that only one replica has applied."""

    def applied_by_majority(self, group: Group, lead: Leadership) -> int:
        return max(one.applied for one in lead.accepted.values())


class ReportsUnsyncedCheckpoint(Node):
    """Breaks invariant 4: reports entries as applied before it has synced their records."""

    def progress(self, group: Group, term: Term) -> tuple[int, int]:
        synced, applied = super().progress(group, term)
        return synced, applied if applied < 0 else self.replica(group).applied


class IgnoresGaps(Node):
    """Breaks invariant 5: treats its storage as complete although it has skipped log entries."""

    def is_complete(self, group: Group) -> bool:
        return self.replica(group).compared > self.forgot


class ComparesAcrossGap(Node):
    """Breaks invariant 5: after skipping log entries, still relies on its earlier comparisons with peers to consider
    its storage complete."""

    def skip(self, group: Group, floor: int) -> None:
        self.store(group, self.replica(group)._replace(applied=floor, has_gap=True))


class TrustsLostTail(Node):
    """Breaks invariant 6: counts towards a takeover's majority although it may have lost its tail."""

    def remembers(self, group: Group) -> bool:
        return True


class TrustsLostRecords(Node):
    """Breaks invariant 6: counts as an intact source of records for its peers, although its disk may have been
    wiped."""

    def intact_groups(self) -> set[Group]:
        return {*self.ring.groups, *self.ring.former}


class TakesWipeForReboot(Node):
    """Breaks invariant 6: treats a wiped disk like a reboot: trusts its storage again once it stops waiting for absent
    replicas."""

    def last_distrusted_version(self) -> int:
        return self.forgot if self.waits_for_all else 0


class VotesUnderSameRing(Node):
    """Breaks invariant 6: after a restart that may have lost its promises, votes again without waiting for a new ring
    version."""

    def takes_part(self, version: int) -> bool:
        return self.ring.upgraded > 0 and version == self.ring.version


class ServesFormerGroup(Node):
    """Breaks invariant 7: keeps running requests in a group that a plan has replaced."""

    def group_of(self, key: int) -> Group:
        led = [group for group in self.ring.former if key in group.keys and self.leadership(group)]
        return led[0] if led else super().group_of(key)


class ServesBeforeClosing(Node):
    """Breaks invariant 7: serves a new group while a group that it replaces still has log entries."""

    def adopt(self, ring: Ring) -> None:
        super().adopt(ring)
        self.closed.update(ring.former)


class ClosesEmptyTailEarly(Node):
    """Breaks invariant 7: announces that a former group is closed as soon as its takeover finds no entries."""

    def applied_by_majority(self, group: Group, lead: Leadership) -> int:
        return max(self.replica(group).tail.floor, super().applied_by_majority(group, lead))


class ComparesAcrossRings(Node):
    """Breaks invariant 7: keeps comparing its records with its peers' after the plan has ended, and so can finish
    without having asked any former replica."""

    def adopt(self, ring: Ring) -> None:
        self.ring = ring
        self.leading.clear()


class EndsPlanUnsynced(Node):
    """Breaks invariant 7: lets the plan end before it has synced the records that it copied from the former groups."""

    def has_inherited(self, group: Group) -> bool:
        return self.replica(group).compared > 0


class RunsRepeats(Node):
    """Breaks invariant 8: ignores completion records, so a retry runs twice."""

    def run(self, request: Request, records: Records) -> tuple[Records, Values | None]:
        return super().run(request, {key: record._replace(completed={}) for key, record in records.items()})


class RunsLateAttempts(Node):
    """Breaks invariant 8: runs a delayed attempt, after a later write from the same node has replaced its completion
    record."""

    def run(self, request: Request, records: Records) -> tuple[Records, Values | None]:
        first = records[request.keys[0]]
        completed = {origin: last for origin, last in first.completed.items() if last[0] <= request.number}
        return super().run(request, {**records, request.keys[0]: first._replace(completed=completed)})


class ShowsOldProposals(Node):
    """Breaks invariant 9: returns a possibly undecided record from before the upgrade, without deciding it again."""

    def undecided_records(self, records: Records) -> Records:
        return {}


class ComparesBeforeUpgrade(Node):
    """Breaks invariant 9: treats its storage as complete after a comparison that ran while per-key consensus could
    still decide writes."""

    def may_fetch(self, group: Group, peer: Node) -> bool:
        return not self.ring.upgraded or super().may_fetch(group, peer)


BUGS = Node.__subclasses__()
