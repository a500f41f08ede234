"""How the nodes of one `--peers` list create a cluster: which node does, when, and the effects of a crash or a lost
disk.

The last test runs the rules on three hosts that stop, start and lose their disks at any moment, while answers take any
time, and checks that there are never two clusters on their disks.
"""

import random
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from quorate.metadata.messages import Candidacy
from quorate.server.cluster.founders import Founders

PEER_ADDRESSES = ["h1:7601", "h2:7601", "h3:7601"]


def make_candidacy(host: int, **changes: Any) -> Candidacy:
    name = f"h{host}"
    own = Candidacy(
        f"{host:032x}",
        name,
        name,
        "",
        1,
        f"{name}:7601",
        f"{name}:7401",
        f"{name}:7501",
        "1",
        "rocksdb",
        PEER_ADDRESSES,
    )
    return msgspec.structs.replace(own, **changes)


def deliver_answer(founders: Founders, host: int, asked_s: float, now_s: float, **changes: Any) -> str:
    return founders.on_answer(f"h{host}:7601", make_candidacy(host, **changes), asked_s, now_s)


def test_the_first_node_creates_the_cluster_when_all_others_have_answered_twice() -> None:
    first = Founders(make_candidacy(1))
    assert first.missing == PEER_ADDRESSES[1:]
    deliver_answer(first, 2, 0, 1)
    deliver_answer(first, 3, 0, 2)
    assert (first.missing, first.founding_members()) == ([], []), "h2 may have become a member since"
    deliver_answer(first, 2, 2, 3)
    assert first.founding_members() == []
    deliver_answer(first, 3, 2, 4)
    assert [one.name for one in first.founding_members()] == ["h1", "h2", "h3"]


def test_only_the_first_listed_node_creates_the_cluster() -> None:
    second = Founders(make_candidacy(2))
    for asked_s in (0, 2):
        deliver_answer(second, 1, asked_s, asked_s + 1)
        deliver_answer(second, 3, asked_s, asked_s + 1)
    assert (second.missing, second.founding_members()) == ([], [])


@pytest.mark.parametrize("changes", [{"id": "f" * 32}, {"weight": 2}])
def test_a_changed_or_missing_answer_restarts_the_founding_rounds(changes: dict[str, Any]) -> None:
    first = Founders(make_candidacy(1))
    for host in (2, 3):
        deliver_answer(first, host, 0, 1)
    deliver_answer(first, 2, 2, 3)
    deliver_answer(first, 3, 2, 3, **changes)
    assert first.founding_members() == [], "its disk may have been lost since its first answer"
    first.on_silence("h2:7601")
    assert first.missing == ["h2:7601"] and first.founding_members() == []
    for host in (2, 3):
        deliver_answer(first, host, 4, 5, **(changes if host == 3 else {}))
    assert first.founding_members() == []
    for host in (2, 3):
        deliver_answer(first, host, 6, 7, **(changes if host == 3 else {}))
    assert len(first.founding_members()) == 3


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        (
            {"peers": [*PEER_ADDRESSES[:2], "h4:7601"]},
            "only h3 has h4:7601, and only h1 has h3:7601. Start all nodes with the",
        ),
        ({"peers": PEER_ADDRESSES[:2]}, "only h3 has nothing, and only h1 has h3:7601"),
        ({"weight": 0}, "cannot be a member: a weight must be from 1"),
        ({"peer_address": "h4:7601"}, "is h3, whose address is h4:7601"),
        ({"name": "h1"}, "has the same name as h1:7601: 'h1'. Start one of them with another --name"),
        ({"name": "h2"}, "has the same name as h2:7601: 'h2'"),
    ],
)
def test_founders_with_mismatched_settings_report_the_mismatch_and_create_no_cluster(
    changes: dict[str, Any], words: str
) -> None:
    first = Founders(make_candidacy(1))
    for asked_s in (0, 2):
        assert deliver_answer(first, 2, asked_s, asked_s + 1) == ""
        assert words in deliver_answer(first, 3, asked_s, asked_s + 1, **changes)
    assert first.missing == ["h3:7601"] and first.founding_members() == []


def make_workers(host: int, count: int, hosts: tuple[int, ...] = (1, 2, 3)) -> list[Candidacy]:
    peers = sorted(f"h{other}:{7601 + index}" for other in hosts for index in range(count))
    names = [f"h{host}.{index + 1}" for index in range(count)] if count > 1 else [f"h{host}"]
    return [
        make_candidacy(host, name=name, peer_address=f"h{host}:{7601 + index}", peers=peers)
        for index, name in enumerate(names)
    ]


@pytest.mark.parametrize("counts", [(8, 8, 8), (2, 4, 3), (4, 1, 2), (1, 2, 2)])
def test_hosts_of_any_sizes_found_one_cluster_with_two_requests_for_each_worker(counts: tuple[int, ...]) -> None:
    own, *others = [one for host, count in enumerate(counts, 1) for one in make_workers(host, count)]
    by_address = {one.peer_address: one for one in others}
    first = Founders(own, counts[0])
    for now_s in range(2 * len(others)):
        assert first.founding_members() == []
        address = first.awaited[0]
        assert first.on_answer(address, by_address[address], now_s, now_s + 0.5) == ""
    assert first.founding_members() == [own, *others]


@pytest.mark.parametrize("hosts", [(1, 2), (1, 2, 4), (1, 2, 3, 4, 5, 6)])
def test_workers_that_list_other_hosts_do_not_found_a_cluster_together(hosts: tuple[int, ...]) -> None:
    first = Founders(make_workers(1, 2)[0], 2)
    assert "another --peers list" in first.on_answer("h2:7601", make_workers(2, 3, hosts)[0], 0, 1)


@dataclass
class Host:
    """A machine, with the state on its disk and in its process."""

    number: int
    life: int = 0
    """The number of disks that the host has lost. Each new disk gives the host a new id."""
    cluster: int = 0
    """The cluster that the disk holds, or 0 for none."""
    founders: Founders | None = None
    """The founding state of the process, while it is a candidate."""
    runs: bool = False
    asked: dict[int, float] = field(default_factory=dict)
    """The time at which each pending question was sent, by its target."""
    answers: dict[int, int | Candidacy | None] = field(default_factory=dict)
    """The answers in flight, by sender: its cluster, its candidacy, or None if it is down. They may take any time."""

    @property
    def candidacy(self) -> Candidacy:
        return make_candidacy(self.number, id=f"{self.number * 1000 + self.life:032x}")

    def stop(self) -> None:
        self.runs, self.founders, self.asked, self.answers = False, None, {}, {}

    def join_cluster(self, cluster: int) -> None:
        self.cluster, self.founders, self.asked, self.answers = cluster, None, {}, {}


class Machines:
    """A model of three hosts that create a cluster, advanced one step at a time."""

    def __init__(self) -> None:
        self.hosts = {number: Host(number) for number in (1, 2, 3)}
        self.founded_count = 0
        self.now_s = 0.0

    def step(self, kind: str, number: int, to: int) -> None:
        self.now_s += 1
        host, other = self.hosts[number], self.hosts[to]
        if kind == "start" and not host.runs:
            host.runs = True
            host.founders = None if host.cluster else Founders(host.candidacy)
        elif kind == "crash":
            host.stop()
        elif kind == "lose disk":
            host.stop()
            host.cluster, host.life = 0, host.life + 1
        elif kind == "ask" and host.founders is not None and number != to:
            host.asked.setdefault(to, self.now_s)
        elif kind == "answer" and to in host.asked and to not in host.answers:
            if other.founders is not None:
                other.founders.on_asked(host.candidacy, self.now_s)
            host.answers[to] = (other.cluster or other.candidacy) if other.runs else None
        elif kind == "time out":
            host.asked.pop(to, None)
            host.answers.pop(to, None)
        elif kind == "hear" and to in host.answers:
            self._receive_answer(host, to, host.answers.pop(to), host.asked.pop(to))

    def _receive_answer(self, host: Host, to: int, said: int | Candidacy | None, asked_s: float) -> None:
        founders = host.founders
        assert founders is not None
        if isinstance(said, Candidacy):
            assert founders.on_answer(said.peer_address, said, asked_s, self.now_s) == ""
            if founders.founding_members():
                self.founded_count += 1
                host.join_cluster(self.founded_count)
            return
        founders.on_silence(f"h{to}:7601")
        if said is not None and founders.accepts_reply(asked_s):
            host.join_cluster(said)  # The ring lists the host by its id, or by its name if its disk was lost.

    def clusters_on_disks(self) -> set[int]:
        return {host.cluster for host in self.hosts.values() if host.cluster}

    def run(self, history: str) -> None:
        """Run the comma-separated steps in `history`, such as "ask 1 2"."""
        for step in history.split(","):
            *words, number, to = step.split()
            self.step(" ".join(words), int(number), int(to))

    def talk(self, number: int, to: int) -> None:
        self.run(f"ask {number} {to}, answer {number} {to}, hear {number} {to}")


@pytest.fixture
def machines() -> Machines:
    """Return three hosts, of which the first has just founded a cluster that the others do not know of yet."""
    made = Machines()
    made.run("start 1 1, start 2 2, start 3 3")
    for _ in range(2):
        for other in (2, 3):
            made.talk(1, other)
    assert made.clusters_on_disks() == {1} and made.hosts[1].cluster == 1
    return made


def test_the_other_founders_join_the_cluster_that_the_first_one_created(machines: Machines) -> None:
    machines.run("crash 1 1, start 1 1")
    machines.talk(2, 1)
    machines.talk(3, 2)
    assert [host.cluster for host in machines.hosts.values()] == [1, 1, 1]


def test_a_founder_with_a_lost_disk_returns_to_its_cluster(machines: Machines) -> None:
    machines.talk(3, 1)
    machines.run("lose disk 1 1, start 1 1")
    for other in (2, 2, 3):
        machines.talk(1, other)
    assert machines.hosts[1].cluster == 1 and machines.founded_count == 1


def test_a_founder_creates_a_new_cluster_if_no_node_knows_its_old_one(machines: Machines) -> None:
    machines.run("lose disk 1 1, start 1 1")
    for other in (2, 3, 2, 3):
        machines.talk(1, other)
    assert machines.hosts[1].cluster == 2 and machines.clusters_on_disks() == {2}


def test_a_cluster_is_founded_only_while_all_founders_are_waiting_at_the_same_time(machines: Machines) -> None:
    machines.talk(3, 1)
    machines.run("lose disk 1 1, start 1 1")
    machines.talk(1, 2)
    machines.talk(2, 3)
    machines.run("lose disk 3 3, start 3 3")
    machines.talk(1, 3)
    assert machines.clusters_on_disks() == {1} and machines.founded_count == 1, "the second host is a member by now"


def test_a_late_answer_from_a_vanished_cluster_does_not_make_the_node_a_member(machines: Machines) -> None:
    machines.run("ask 2 1, answer 2 1, lose disk 1 1, start 1 1")
    for other in (2, 3, 2, 3):
        machines.talk(1, other)
    machines.run("hear 2 1")
    assert machines.clusters_on_disks() == {2}
    machines.talk(2, 1)
    assert machines.hosts[2].cluster == 2


WEIGHTED_STEPS = [*["ask", "answer", "hear"] * 25, *["start"] * 8, *["time out"] * 3, "crash", "lose disk"]


@pytest.mark.slow
def test_founding_never_creates_two_clusters() -> None:
    founded = 0
    for seed in range(300):
        machines, choices = Machines(), random.Random(seed)
        for _ in range(1_500):
            machines.step(choices.choice(WEIGHTED_STEPS), choices.randint(1, 3), choices.randint(1, 3))
            assert len(machines.clusters_on_disks()) <= 1, f"two clusters of one list, with seed {seed}"
        founded += machines.founded_count
    assert founded > 50, "else this has proved nothing"
