"""Acts as a Redis Sentinel: maps the names of masters to nodes, and announces when they change.

The name `mymaster-db3` leads to the leader of database 3, and `mymaster` to that of database 0. Databases with the same
replicas share one `MasterChoice`. Any node serves any database, so a name only saves its clients a hop.

A node probes a group only after a client has asked for it, and only if it has Sentinel clients or may become the
master. A database's name gets events only once a client has used it, because ioredis reconnects at any name's switch.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp.peers.former_masters import FormerMasters
from quorate.api.resp.peers.master_choice import CLAIM_QUESTION, MAIN_GROUP, Claim, MasterChoice
from quorate.api.resp.peers.master_return import (
    LISTENERS_QUESTION,
    NOT_PAUSED_YET,
    PAUSE_QUESTION,
    PAUSED_NOTICE,
    RETURN_QUESTION,
    MasterReturn,
)
from quorate.api.resp.peers.replica_roles import ReplicaRoles
from quorate.api.resp.peers.topology import Topology
from quorate.api.resp.subscriptions import Subscriptions
from quorate.api.resp.traffic.client_pause import ClientPause
from quorate.base.databases import DATABASES
from quorate.base.members import Member
from quorate.base.ports import Clock, Scheduler
from quorate.base.tasks import Tasks
from quorate.interface.store import Store
from quorate.metadata.placement.leaders import Voters
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate.net.address import split_address

PROBE_QUESTION: Final = [b"SENTINEL"]
_NAME_IN_USE: Final = [b"SENTINEL", b"NAME"]
"""Tells all nodes that a client uses a database's name. The name's suffix follows."""
_RESIGNATION: Final = [b"SENTINEL", b"RESIGNED"]
_PROBE_INTERVAL_MS: Final = 200
_OTHER_GROUPS_WAIT_MS: Final = 50
"""How long a list of all masters waits for other groups than the main one. Its client needs only one of them."""
DATABASE_BY_SUFFIX: Final = {"": 0, **{f"-db{number}": number for number in range(DATABASES)}}
"""A master's name is `Sentinel.name` and one of these suffixes."""


class Sentinel:
    """Tracks which nodes Sentinel clients should use as their masters."""

    def __init__(
        self,
        store: Store,
        topology: Topology,
        subscriptions: Subscriptions,
        clock: Clock,
        scheduler: Scheduler,
        tasks: Tasks,
        disconnect_clients: Callable[[], None],
        pause: ClientPause,
    ) -> None:
        self._store = store
        self._topology = topology
        self._subscriptions = subscriptions
        self._tasks = tasks
        self._disconnect_clients = disconnect_clients
        self.roles = ReplicaRoles(store, clock, scheduler)
        self.name = SENTINEL_NAME
        self._scheduler = scheduler
        self._main = MasterChoice(MAIN_GROUP, store, topology, self._is_ready_here, self._announce)
        self._choices: dict[Voters, MasterChoice] = {}
        """The groups that this node probes."""
        self._announcers = {"": _Announcer(subscriptions)}
        """By suffix, the names that clients use."""
        self._has_clients = False
        self._is_finishing = False
        self._probe_task = tasks.add("sentinel", self._tick)
        self._former = FormerMasters(store, clock, self._announce_kept_names)
        self._return = MasterReturn(
            store,
            subscriptions,
            pause,
            lambda: list(self._choices.values()),
            self._former.release,
            clock,
            scheduler,
            tasks,
        )

    def watch(self) -> None:
        """Start probing the master, and make its successors do so too, because this node may be the next to fail."""
        if not self._has_clients:
            self._has_clients = True
            self._watch_group(MAIN_GROUP)
            self._store.notifications.ask(PROBE_QUESTION, lambda answers: None)

    def choice_of(self, database: int) -> MasterChoice:
        self.watch()
        return self._watch_group(self._group_of(database))

    def choice_named(self, name: str) -> MasterChoice | None:
        """Return the choice behind a master's name, and announce its switches from now on. None if it is unknown."""
        suffix = name.removeprefix(self.name)
        if not name.startswith(self.name) or suffix not in DATABASE_BY_SUFFIX:
            return None
        if suffix not in self._announcers:
            self._announcers[suffix] = _Announcer(self._subscriptions)
            self._store.notifications.ask([*_NAME_IN_USE, suffix.encode()], lambda answers: None)
        return self.choice_of(DATABASE_BY_SUFFIX[suffix])

    def kept_master(self, name: str) -> Member | None:
        """Return the former master, if `name` must still lead to it."""
        announcer = self._announcers.get(name.removeprefix(self.name))
        return announcer.master if announcer is not None and announcer.is_kept else None

    def when_all_chosen(self, resume: Callable[[None], None]) -> None:
        """Call `resume` once the master of every database is up to date, or after a short time."""
        awaited = dict.fromkeys(map(self.choice_of, range(DATABASES)))

        def finish() -> None:
            timer.cancel()
            awaited.clear()
            resume(None)

        def on_chosen(choice: MasterChoice, _: None) -> None:
            if list(awaited) == [choice]:
                finish()
            awaited.pop(choice, None)

        timer = self._scheduler.call_later(_OTHER_GROUPS_WAIT_MS, finish)
        for choice in list(awaited):
            choice.when_chosen(partial(on_chosen, choice))

    def other_master(self, database: int = 0) -> Member | None:
        """Return the working master of a client that has selected `database`, unless that is this node."""
        has_own_name = any(DATABASE_BY_SUFFIX[suffix] == database for suffix in self._announcers)
        return self._choices.get(self._group_of(database if has_own_name else 0), self._main).other_master()

    def preferred_leader(self, voters: Voters) -> int:
        """Return the master of a database's group, which saves its clients a hop. Otherwise return 0."""
        choice = self._main if voters == self._main.voters else self._choices.get(voters)
        return choice.claim.member if choice is not None and choice.claim.member in voters else 0

    def keep_role(self) -> None:
        """Stay a master during a stop, until `resign`. At a switch, go-redis would resend the commands in flight."""
        is_master = any(not one.is_down and one.other_master() is None for one in self._choices.values())
        self._is_finishing = is_master or self._return.is_requested
        self._return.is_stopping = True

    def resign(self) -> None:
        """Make all nodes switch now, so that none sends this node's clients back to it."""
        if self._is_finishing:
            self._is_finishing = False
            self._store.notifications.ask(_RESIGNATION, lambda answers: None)
            for choice in list(self._choices.values()):
                choice.choose_master()

    def answer(self, question: list[bytes]) -> list[bytes]:
        """Answer a peer's question that begins with SENTINEL."""
        if question == LISTENERS_QUESTION:
            return self._subscriptions.sentinel_libraries()
        if question == PAUSE_QUESTION:
            return NOT_PAUSED_YET if self._keeps_names() else []
        numbers = tuple(int(word) for word in question[2:] if word.isdigit() and len(word) < 19)
        if question[:2] == RETURN_QUESTION:
            if len(numbers) >= 2 and numbers[2:] in self._choices:
                self._choices[numbers[2:]].on_claim(Claim(*numbers[:2]))
        elif question[:2] == PAUSED_NOTICE and numbers:
            self._former.release(numbers[0])
        elif question[:2] == CLAIM_QUESTION:
            if numbers in self._groups():
                return self._watch_group(numbers).answer_probe()
        elif question[:2] == _NAME_IN_USE:
            suffix = question[-1].decode("latin-1")
            if suffix in DATABASE_BY_SUFFIX:
                self._announcers.setdefault(suffix, _Announcer(self._subscriptions))
        elif question == _RESIGNATION:
            for choice in list(self._choices.values()):
                choice.on_resignation()
        elif self._main.is_candidate():
            self._watch_group(MAIN_GROUP)
        return [] if self._is_ready_here() else [b"UNREADY"]

    def _keeps_names(self) -> bool:
        return self._is_finishing or self._return.request_pause()

    def _is_ready_here(self) -> bool:
        return not self._tasks.stopped and (self._is_finishing or not self._store.unready_reason())

    def _groups(self) -> list[Voters]:
        """Return the group of each database."""
        view = self._topology.view()
        return [MAIN_GROUP if voters == view.voters else voters for voters in view.voters_by_database]

    def _group_of(self, database: int) -> Voters:
        return self._groups()[database]

    def _watch_group(self, group: Voters) -> MasterChoice:
        if group not in self._choices:
            self._choices[group] = (
                self._main
                if group == MAIN_GROUP
                else MasterChoice(group, self._store, self._topology, self._is_ready_here, self._announce)
            )
            if self._probe_task.state == "idle":
                self._probe_task.wake()
        return self._choices[group]

    def _tick(self) -> float:
        groups = self._groups()
        self._choices = {group: one for group, one in self._choices.items() if group in groups or one.is_deciding}
        for suffix in self._announcers if self._has_clients else ():
            self._watch_group(groups[DATABASE_BY_SUFFIX[suffix]])
        for choice in list(self._choices.values()):
            choice.tick()
        if any(choice.has_just_given_up for choice in self._choices.values()):
            self._disconnect_clients()  # Many clients ask for the master only when they reconnect.
        self._announce_kept_names()
        self._return.begin_if_due()
        return _PROBE_INTERVAL_MS

    def _announce(self, choice: MasterChoice) -> None:
        groups = self._groups()
        for suffix, announcer in self._announcers.items():
            if groups[DATABASE_BY_SUFFIX[suffix]] == choice.group:
                announcer.is_kept = self._must_keep(announcer.master, choice)
                if not announcer.is_kept:
                    announcer.announce(self.name + suffix, choice)
                elif announcer.master is not None and announcer.master.number != self._store.self_number():
                    self._former.ask_to_pause(announcer.master.number)

    def _announce_kept_names(self) -> None:
        for suffix in [suffix for suffix, announcer in self._announcers.items() if announcer.is_kept]:
            self._announce(self.choice_of(DATABASE_BY_SUFFIX[suffix]))

    def _must_keep(self, former: Member | None, choice: MasterChoice) -> bool:
        """True if a name cannot follow `choice` yet, because its `former` master may be running commands."""
        if former is None or (choice.master is not None and choice.master.number == former.number):
            return False
        if not self._has_clients or self._former.is_released(former.number):
            return False
        return (
            self._keeps_names() if former.number == self._store.self_number() else not choice.has_failed(former.number)
        )


class _Announcer:
    """Publishes the changes behind one name to this node's subscribers."""

    def __init__(self, subscriptions: Subscriptions) -> None:
        self._subscriptions = subscriptions
        self.master: Member | None = None
        self.is_kept = False
        """True while the switch from `master` waits (`former_masters`)."""
        self._is_down = True
        self._replicas: list[Member] = []

    def announce(self, name: str, choice: MasterChoice) -> None:
        if choice.master is None:
            return
        if self.master is not None:
            self._announce_master(name, self.master, choice.master, choice.is_down)
        self.master = choice.master
        self._is_down = choice.is_down
        if choice.ready is not None:
            self._announce_replicas(name, choice.master, choice.ready)

    def _announce_master(self, name: str, old: Member, new: Member, is_down: bool) -> None:
        has_moved = new.client_address != old.client_address
        if has_moved or is_down != self._is_down:
            # node-redis misses +switch-master, and asks for the master again only after +sdown or -sdown.
            self._publish_event(b"+sdown" if has_moved or is_down else b"-sdown", f"master {name}", old)
        if has_moved:
            self._publish_event(b"+switch-master", name, old, new)

    def _announce_replicas(self, name: str, master: Member, ready: list[Member]) -> None:
        """Publish which replicas have come or gone, because node-redis and Lettuce ask again only after an event."""
        before = self._replicas
        self._replicas = [member for member in ready if member != master]
        events = [(b"+sdown", member) for member in before if member not in ready]
        events += [(b"+slave", member) for member in self._replicas if member not in before]
        for channel, member in events:
            host, port = split_address(member.client_address)
            self._publish_event(channel, f"slave {member.client_address} {host} {port} @ {name}", master)

    def _publish_event(self, channel: bytes, subject: str, *members: Member) -> None:
        addresses = [str(part) for member in members for part in split_address(member.client_address)]
        self._subscriptions.deliver(channel, " ".join([subject, *addresses]).encode(), sharded=False)
