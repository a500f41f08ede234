"""The specification of replica groups.

A *group* is the keys that have the same replicas. It has one CASPaxos register, whose value is the *tail*: the numbered
*entries* above a *floor*. The group's leader runs whole requests, and appends the records that they write as an entry.
Replicas later *apply* entries to ordinary storage, and the floor then rises above them, which drops them from the tail.

Invariants:

1. A tail changes only by CASPaxos under one ring version, so a group's decided entries form one sequence.
2. No reply leaves before a majority has accepted the tail that it depends on.
3. Replicas apply only entries that a majority has synced, so anti-entropy may copy single records.
4. A majority has applied and synced every entry below a floor.
5. A leader relies on its own storage only if that holds everything below its floor.
6. A replica that may have lost writes counts towards no majority until it has recovered them. After a power failure it
   has all that it synced, so it counts again once its wait for the other replicas has timed out.
7. A key belongs to one serving group at a time, which finds every record that the key's former group decided.
8. A write runs at most once, however often it is forwarded.
9. A record from per-key consensus is decided again before a client sees it.

**Plans.** While a plan copies data (`READ_OLD`), the groups stay as they are and the new replicas have no vote, so an
abort changes nothing. One ring version (`READ_NEW`) then replaces all groups. The former groups are *closed*, the new
ones fetch what the copy missed, and the plan ends. So no group has two sets of replicas, and at most two generations of
groups exist.

**The upgrade** is one ring version, decided while no plan is in progress. It stops the per-key proposers, and the
groups start with empty tails. Their replicas are incomplete, like those of any new group.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol


class Term(NamedTuple):
    """A leader's CASPaxos ballot. Every term of a newer ring outranks those of older rings."""

    ring: int = 0
    round: int = 0
    leader: int = 0


class Group(NamedTuple):
    """A replica group: a set of keys, and the replicas that keep one log for them."""

    since: int
    """The ring version that created this group, by assigning its keys to its replicas."""
    replicas: tuple[int, ...]
    keys: tuple[int, ...]

    @property
    def majority(self) -> int:
        return len(self.replicas) // 2 + 1

    def majority_reached(self, values: Iterable[int]) -> int:
        """Return the highest value that a majority has reached, or -1. `values` has at most one per replica."""
        ranked = sorted(values, reverse=True)
        return ranked[self.majority - 1] if len(ranked) >= self.majority else -1


class Ring(NamedTuple):
    version: int
    groups: tuple[Group, ...]
    former: tuple[Group, ...] = ()
    """The old groups that `groups` replace. Empty unless a plan is in progress."""
    upgraded: int = 0
    """The first ring version with groups; 0 while each key still has its own register."""


class Request(NamedTuple):
    """A command or transaction, which its origin node forwards again and again until it has a reply."""

    origin: int
    number: int
    """Increases with each request of an origin node. In the model, an origin has one request in flight at a time."""
    keys: tuple[int, ...]
    writes: bool
    synced: bool
    """True if the request's writes must survive a power failure of all nodes."""


Value = tuple[Request, ...]
"""A key's value is the list of its writes, so every reply shows their order."""
Values = Mapping[int, Value]


class Record(NamedTuple):
    """The state of one key. Of two copies, the one with the higher ballot wins."""

    ballot: tuple[Term, int] = (Term(), 0)
    """The term and number of the entry that wrote the record. A takeover does not change it."""
    value: Value = ()
    completed: Mapping[int, tuple[int, Values]] = {}
    """For each origin node, the number and reply of its last write that had this key as its first key."""


Records = Mapping[int, Record]
ABSENT = Record()
"""The record of a key that was never written."""


class Tail(NamedTuple):
    """The entries of a group's log above `floor`, and the term in which they were accepted."""

    term: Term = Term()
    floor: int = 0
    entries: tuple[Records, ...] = ()

    @property
    def end(self) -> int:
        return self.floor + len(self.entries)


class Replica(NamedTuple):
    """What a node stores about one group."""

    promised: Term = Term()
    tail: Tail = Tail()
    applied: int = 0
    """The number of the last entry that this replica has applied or skipped."""
    compared: int = 0
    """The ring version under which this replica last finished comparing its records with its peers'."""
    has_gap: bool = False
    """True if the replica has skipped entries since that comparison."""


class Disk(NamedTuple):
    records: Records = {}
    replicas: Mapping[Group, Replica] = {}
    write: int = 0
    """The number of the node's latest write to its disk. Only the checks use it, to know which acknowledgements a
    failure has undone."""


class Reply(NamedTuple):
    request: Request
    values: Values
    holders: Mapping[int, int] = {}
    """`Disk.write` of each replica that acknowledged. Only the checks use it."""


class Prepare(NamedTuple):
    """A would-be leader's request for a promise to reject lower terms."""

    group: Group
    term: Term


class Promise(NamedTuple):
    """A replica's reply to `Prepare`, with its tail."""

    group: Group
    term: Term
    tail: Tail
    remembers: bool
    """True if the replica cannot have lost its tail in a failure."""


class Accept(NamedTuple):
    """A leader's request to store its tail."""

    group: Group
    tail: Tail
    """The whole tail. A real message omits the entries that the follower already has from this term."""
    serial: int
    """The sequence number of this message among the leader's accept messages in this term."""
    durable: int
    replies: tuple[Reply, ...]


class Accepted(NamedTuple):
    """A replica's acknowledgement of an `Accept`."""

    group: Group
    term: Term
    serial: int
    synced: int
    """The end of the tail that the replica has synced to disk; -1 until it has synced a tail of this term."""
    applied: int
    """`Replica.applied` as stored on the synced disk; -1 until the replica has synced a tail of this term."""
    write: int


class Closed(NamedTuple):
    """The announcement that a former group has no log entries left."""

    group: Group


Message = Prepare | Promise | Accept | Accepted | Closed


class Network(Protocol):
    """Delivers messages late, twice or never."""

    def send(self, sender: Node, receiver: int, message: Message) -> None: ...

    def reply(self, reply: Reply) -> None: ...

    def reachable(self, node: Node) -> list[Node]:
        """Return the nodes whose storage `node` can read at this moment."""


class Waiting(NamedTuple):
    """A reply that the leader holds back until a majority has acknowledged the `Accept` with this `serial`, and has
    synced the entries up to `synced`.
    """

    reply: Reply
    serial: int
    synced: int


@dataclass
class Leadership:
    """The state that a leader keeps in memory during one term."""

    term: Term
    promises: dict[int, Promise] = field(default_factory=dict)
    serial: int = 0
    accepted: dict[int, Accepted] = field(default_factory=dict)
    waiting: list[Waiting] = field(default_factory=list)


def newest_record(*copies: Record) -> Record:
    return max(copies, key=lambda record: record.ballot)


class Node:
    """One member. Timers may call `adopt`, `take_over`, `replicate`, `sync`, `checkpoint` and `compare` at any time."""

    def __init__(self, number: int, ring: Ring, network: Network) -> None:
        self.number, self.ring, self.network = number, ring, network
        self.disks = [Disk()]
        """The synced state of the disk, and then its state after each later write."""
        self.writes = 0
        self.forgot = 0
        """The last ring version under which the node made unsynced writes that it may have lost."""
        self.lost = 0
        """The last ring version under which the node made synced writes that a wipe or restore may have lost."""
        self.waits_for_all = True
        """False once the node has stopped waiting for all replicas after a restart."""
        self.leading: dict[Group, Leadership] = {}
        self.durable: dict[Group, int] = {}
        """For each group, the last entry that a majority has synced within one term. No later term lacks it."""
        self.closed: set[Group] = set()
        self.comparing: dict[Group, dict[int, set[Group]]] = {}
        """For each comparison in progress, the peers that were compared so far, each with its `intact_groups`."""

    # --- storage and rings ---

    def replica(self, group: Group) -> Replica:
        """Return this node's latest state for `group`, including unsynced writes."""
        return self.disks[-1].replicas.get(group) or Replica()

    def synced(self, group: Group) -> Replica:
        """Return this node's state for `group` as last synced to disk."""
        return self.disks[0].replicas.get(group) or Replica()

    def stored(self, key: int) -> Record:
        """Return the key's record in this node's storage, including unsynced writes."""
        return self.disks[-1].records.get(key, ABSENT)

    def store(self, group: Group, replica: Replica) -> None:
        disk, self.writes = self.disks[-1], self.writes + 1
        self.disks.append(Disk(disk.records, {**disk.replicas, group: replica}, self.writes))

    def learn(self, records: Records) -> None:
        """Merge records into ordinary storage. Anti-entropy may do so with any stored record of any node."""
        disk, self.writes = self.disks[-1], self.writes + 1
        merged = {key: newest_record(self.stored(key), record) for key, record in records.items()}
        self.disks.append(Disk({**disk.records, **merged}, disk.replicas, self.writes))

    def sync(self) -> None:
        del self.disks[:-1]

    def adopt(self, ring: Ring) -> None:
        """Adopt a newer ring durably, stop leading, and restart all comparisons with peers.

        Under the new ring, a half-done comparison could finish with too few peers.
        """
        self.ring = ring
        self.leading.clear()
        self.comparing.clear()

    def crash(self) -> None:
        """Simulate a process crash. Memory is lost, but all writes survive in the operating system."""
        self.leading, self.durable, self.closed, self.comparing = {}, {}, set(), {}

    def restart(self, disk: Disk, ring: Ring, is_intact: bool = True) -> None:
        """Start after a power failure, or on an empty or restored disk. The node does not vote until the next ring."""
        self.crash()
        self.disks, self.ring, self.forgot = [disk], ring, ring.version
        self.lost, self.waits_for_all = self.lost if is_intact else ring.version, True

    def last_distrusted_version(self) -> int:
        """Return the last ring version for which this node's tails and records cannot be trusted."""
        return self.forgot if self.waits_for_all else self.lost

    def takes_part(self, version: int) -> bool:
        """True if the node may vote under this ring version, which must be newer than any promise that it has lost."""
        return self.ring.upgraded > 0 and version == self.ring.version > self.forgot

    def receive(self, sender: int, version: int, message: Message) -> None:
        if not self.takes_part(version):
            return
        match message:
            case Prepare():
                self.on_prepare(sender, message)
            case Promise():
                self.on_promise(sender, message)
            case Accept():
                self.on_accept(sender, message)
            case Accepted():
                self.on_accepted(sender, message)
            case Closed():
                self.closed.add(message.group)

    # --- takeover ---

    def take_over(self, group: Group) -> None:
        """Try to lead a present or former group. Any replica may, even an incomplete one.

        The node stores its own promise before a prepare leaves, so it never uses a term twice.
        """
        if self.takes_part(self.ring.version):
            term = Term(self.ring.version, self.replica(group).promised.round + 1, self.number)
            self.leading[group] = Leadership(term)
            for replica in group.replicas:
                self.network.send(self, replica, Prepare(group, term))

    def on_prepare(self, sender: int, message: Prepare) -> None:
        group, term = message
        replica = self.replica(group)
        if term >= replica.promised:
            self.store(group, replica._replace(promised=term))
            self.network.send(self, sender, Promise(group, term, replica.tail, self.remembers(group)))

    def remembers(self, group: Group) -> bool:
        """True if this node's tail can be trusted: no failure can have lost it, or the node has accepted a new tail
        since the failure."""
        return max(group.since, self.replica(group).tail.term.ring) > self.last_distrusted_version()

    def suffice(self, group: Group, answers: Mapping[int, bool]) -> bool:
        """True if enough replicas have answered: all of them, or a majority with intact disks.

        `answers` has an entry for each replica that has answered: True if its disk has lost no writes.
        """
        found = [answers[replica] for replica in group.replicas if replica in answers]
        return sum(found) >= group.majority or len(found) == len(group.replicas)

    def on_promise(self, sender: int, message: Promise) -> None:
        """Count a promise. Once there are enough, adopt the latest tail and replicate it."""
        group = message.group
        lead = self.leading.get(group)
        if lead is None or lead.serial or not lead.term == message.term == self.replica(group).promised:
            return
        lead.promises[sender] = message
        if self.suffice(group, {replica: promise.remembers for replica, promise in lead.promises.items()}):
            self.accept(group, self.latest(promise.tail for promise in lead.promises.values())._replace(term=lead.term))
            self.replicate(group)

    def latest(self, tails: Iterable[Tail]) -> Tail:
        """Return the tail that a new leader must adopt."""
        return max(tails, key=lambda tail: (tail.term, tail.end, tail.floor))

    def leadership(self, group: Group) -> Leadership | None:
        """Return this node's state as the group's leader. None during a takeover, or if it has seen a higher term."""
        lead, replica = self.leading.get(group), self.replica(group)
        return lead if lead is not None and lead.term == replica.promised == replica.tail.term else None

    # --- requests ---

    def on_request(self, request: Request) -> None:
        """Run a request on the latest records, including undecided ones. Former groups run no requests.

        A transaction across groups is not modelled: the request ignores keys outside the group of its first key.
        """
        group = self.group_of(request.keys[0])
        lead, tail = self.leadership(group), self.replica(group).tail
        records = self.load(group, [key for key in request.keys if key in group.keys]) if lead else None
        if lead is None or records is None:
            return
        written, values = self.run(request, records)
        ballot = (lead.term, tail.end + 1)
        entry = {
            key: one._replace(ballot=ballot) for key, one in {**self.undecided_records(records), **written}.items()
        }
        if entry:
            tail = tail._replace(entries=(*tail.entries, entry))
            self.accept(group, tail)
        if values is not None:
            self.hold(lead, Reply(request, values), tail)
        self.replicate(group)

    def group_of(self, key: int) -> Group:
        return next(group for group in self.ring.groups if key in group.keys)

    def run(self, request: Request, records: Records) -> tuple[Records, Values | None]:
        """Return the records that a request writes, and its reply. The reply is None for an outdated request.

        The completion record is part of the first key's record, as with per-key consensus. So it needs no rule of its
        own to survive a checkpoint, a plan or the upgrade.
        """
        if not request.writes:
            return {}, {key: record.value for key, record in records.items()}
        first = request.keys[0]
        number, reply = records[first].completed.get(request.origin, (0, {}))
        if request.number <= number:
            return {}, reply if request.number == number else None
        write = request._replace(keys=tuple(records))
        values = {key: (*record.value, write) for key, record in records.items()}
        written = {key: record._replace(value=values[key]) for key, record in records.items()}
        completed = {**records[first].completed, request.origin: (request.number, values)}
        return {**written, first: written[first]._replace(completed=completed)}, values

    def undecided_records(self, records: Records) -> Records:
        """Return the records from before the upgrade. Each may be a proposal that only a minority has, so the leader
        must write it again to decide it.

        An absent key needs no tombstone: a proposal that turns up later is a write that takes effect later.
        """
        return {key: record for key, record in records.items() if 0 < record.ballot[0].ring < self.ring.upgraded}

    def hold(self, lead: Leadership, reply: Reply, tail: Tail) -> None:
        """Delay a reply until a majority acknowledges the next accept. The model has no leases, so reads and retries
        wait too.

        The retry of a synced write also waits for a sync, because the first attempt may not have had one.
        """
        lead.waiting.append(Waiting(reply, lead.serial + 1, tail.end if reply.request.synced else -1))

    # --- replication ---

    def replicate(self, group: Group) -> None:
        """Send the leader's stored tail to the followers, along with the replies that need no sync."""
        if lead := self.leadership(group):
            lead.serial += 1
            holders = {self.number: self.disks[-1].write}
            replies = tuple(one.reply._replace(holders=holders) for one in lead.waiting if one.synced < 0)
            message = Accept(group, self.replica(group).tail, lead.serial, self.durable.get(group, 0), replies)
            for replica in group.replicas:
                self.network.send(self, replica, message)

    def on_accept(self, sender: int, message: Accept) -> None:
        group, term = message.group, message.tail.term
        if not self.may_accept(group, term):
            return
        self.accept(group, message.tail)
        self.durable[group] = max(self.durable.get(group, 0), message.durable)
        write = self.disks[-1].write
        self.network.send(self, sender, Accepted(group, term, message.serial, *self.progress(group, term), write))
        # If the leader and this follower form a majority, the entries are now decided. So the follower answers its own
        # clients without waiting for another message.
        if len({sender, self.number}) >= group.majority:
            for reply in message.replies:
                if reply.request.origin == self.number:
                    self.network.reply(reply._replace(holders={**reply.holders, self.number: write}))

    def may_accept(self, group: Group, term: Term) -> bool:
        return term >= self.replica(group).promised

    def accept(self, group: Group, tail: Tail) -> None:
        """Store a leader's tail. Local entries below its floor are applied if they are from the same term. Otherwise
        they may be undecided, and are skipped."""
        if self.replica(group).tail.term == tail.term:
            tail = self.latest([tail, self.replica(group).tail])
            self.apply(group, tail.floor)
        if tail.floor > self.replica(group).applied:
            self.skip(group, tail.floor)
        replica = self.replica(group)
        if tail != replica.tail:
            self.store(group, replica._replace(promised=tail.term, tail=tail))

    def progress(self, group: Group, term: Term) -> tuple[int, int]:
        """Return the last synced entry and the last durably applied one, or -1 for both before a sync in `term`."""
        synced = self.synced(group)
        return (synced.tail.end, synced.applied) if synced.tail.term == term else (-1, -1)

    def on_accepted(self, sender: int, message: Accepted) -> None:
        group = message.group
        lead = self.leadership(group)
        if lead is None or lead.term != message.term:
            return
        lead.accepted[sender] = max(message, lead.accepted.get(sender, message))
        serial = group.majority_reached(one.serial for one in lead.accepted.values())
        synced = group.majority_reached(one.synced for one in lead.accepted.values())
        for one in [one for one in lead.waiting if one.serial <= serial and one.synced <= synced]:
            lead.waiting.remove(one)
            holders = {replica: ack.write for replica, ack in lead.accepted.items() if ack.serial >= one.serial}
            self.network.reply(one.reply._replace(holders=holders))
        self.durable[group] = max(self.durable.get(group, 0), synced)
        self.raise_floor(group, self.applied_by_majority(group, lead))

    # --- checkpoints ---

    def checkpoint(self, group: Group) -> None:
        """Apply the group's durable entries to ordinary storage."""
        self.apply(group, self.durable.get(group, 0))

    def apply(self, group: Group, last: int) -> None:
        replica = self.replica(group)
        tail, last = replica.tail, min(last, replica.tail.end)
        if last > replica.applied:
            entries = tail.entries[replica.applied - tail.floor : last - tail.floor]
            self.learn({key: record for entry in entries for key, record in entry.items()})
            self.store(group, replica._replace(applied=last))

    def applied_by_majority(self, group: Group, lead: Leadership) -> int:
        return group.majority_reached(one.applied for one in lead.accepted.values())

    def raise_floor(self, group: Group, floor: int) -> None:
        """Drop the log entries that a majority has applied and synced.

        If a plan has replaced the group and no entries remain, send `Closed` to the new groups' replicas.

        Even if the takeover found no entries, `Closed` waits until a majority has synced in the new term. Until then,
        another takeover could find an undecided entry on a third replica.
        """
        tail = self.replica(group).tail
        if floor > tail.floor:
            self.accept(group, Tail(tail.term, floor, tail.entries[floor - tail.floor :]))
        if group in self.ring.former and floor == tail.end:
            for node in sorted({node for successor in self.ring.groups for node in successor.replicas}):
                self.network.send(self, node, Closed(group))

    # --- incomplete replicas ---

    def skip(self, group: Group, floor: int) -> None:
        """Record that entries up to `floor` are missing. Restart any comparison, which may have missed them too."""
        self.store(group, self.replica(group)._replace(applied=floor, has_gap=True))
        self.comparing.pop(group, None)

    def is_complete(self, group: Group) -> bool:
        """True if this node's storage holds every record below the group's floor."""
        replica = self.replica(group)
        return replica.compared > self.forgot and not replica.has_gap

    def intact_groups(self) -> set[Group]:
        """Return the groups for which this node has lost no record that it reported as applied. It may still have
        skipped entries of those groups."""
        groups = (*self.ring.groups, *self.ring.former)
        return {
            group for group in groups if max(group.since, self.replica(group).compared) > self.last_distrusted_version()
        }

    def predecessors(self, group: Group) -> list[Group]:
        """Return the former groups from which `group` takes over keys."""
        return [one for one in self.ring.former if one.since < group.since and not set(one.keys).isdisjoint(group.keys)]

    def may_fetch(self, group: Group, peer: Node) -> bool:
        """True if records may be fetched from `peer`: it uses the same ring, and the former groups are closed."""
        same_ring = self.takes_part(self.ring.version) and peer.takes_part(self.ring.version)
        return same_ring and self.closed.issuperset(self.predecessors(group))

    def peers_hold_all_records(self, group: Group, peers: Mapping[int, set[Group]]) -> bool:
        """True if these peers together store every record below the floors of the group and its predecessors."""
        sources = (group, *self.predecessors(group))
        return all(self.suffice(one, {peer: one in intact for peer, intact in peers.items()}) for one in sources)

    def load(self, group: Group, keys: list[int]) -> Records | None:
        """Read keys from the tail, or else from storage. An incomplete replica reads a majority's storage, and returns
        None if too few peers answer."""
        peers = [self]
        if not self.is_complete(group):
            peers = [peer for peer in self.network.reachable(self) if self.may_fetch(group, peer)]
            if not self.peers_hold_all_records(group, {peer.number: peer.intact_groups() for peer in peers}):
                return None
        recent = {key: record for entry in self.replica(group).tail.entries for key, record in entry.items()}
        return {key: recent.get(key) or newest_record(*(peer.stored(key) for peer in peers)) for key in keys}

    def compare(self, group: Group, peer: Node) -> None:
        """Fetch the group's records from one peer. After it has fetched from enough peers, this replica is complete."""
        if self.is_complete(group) or not self.may_fetch(group, peer):
            return
        self.learn({key: peer.stored(key) for key in group.keys})
        peers = self.comparing.setdefault(group, {})
        peers[peer.number] = peer.intact_groups()
        if self.peers_hold_all_records(group, peers):
            self.store(group, self.replica(group)._replace(compared=self.ring.version, has_gap=False))
            del self.comparing[group]

    def has_inherited(self, group: Group) -> bool:
        """True if this replica durably holds the records of the groups that `group` replaces. A plan ends when a
        majority has reported this.
        """
        return self.synced(group).compared > 0
