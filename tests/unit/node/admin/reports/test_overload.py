"""Status reports an overloaded node with its users and addresses, and is calm about a busy one."""

import pytest

from quorate.base.admission.overload import SOURCES_KEPT
from quorate.base.admission.seats import Seat
from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.partial_replies import typed


class Crowd:
    """Clients of node 1 whose requests keep its window full."""

    def __init__(self, nodes=1):
        self.cluster = MembershipCluster(nodes)
        self.node = self.cluster.nodes[1]
        self.queue = self.node.router.load.queue

    def join(self, user, address):
        seat = Seat()
        seat.address = f"{address}:50000"
        self.queue.join(seat, user)
        return seat

    def run(self, duration_ms, senders, wait_ms=200, gives_up=True):
        """Each of `senders`, a user and an address, waits again and again for `wait_ms`."""
        running = self.join(*senders[0])
        for _ in range(duration_ms // wait_ms):
            seats = [self.join(*sender) for sender in senders]
            for seat in seats:
                self.queue.wait(seat, lambda _: None)
            for _ in range(wait_ms // 100):
                self.queue.count(running, 300)
                self.cluster.world.run(100)
            for seat in seats:
                if gives_up:
                    self.queue.note_departure(seat, wait_ms)
                self.queue.leave(seat)
        self.queue.leave(running)

    def report(self):
        return self.node.admin.inspection.report().document["overload"]

    def status(self):
        return self.cluster.call(self.node.admin.inspection.status).document


SENDERS = [("shop", "10.0.0.5")] * 20 + [("", "::1")] * 80


def test_a_peak_is_reported_with_its_senders_until_soon_after_its_end():
    crowd = Crowd()
    crowd.run(6_000, SENDERS)
    report = crowd.report()
    assert report["is_overloaded"] and report["gave_up"] == 3_000
    assert report["gave_up_per_s"] == pytest.approx(500, rel=0.1)
    assert report["users"] == {"shop": 0.8, "default": 0.2}
    assert report["addresses"] == {"10.0.0.5": 0.8, "::1": 0.2}
    (line,) = problems_of(typed(ClusterDocument, crowd.status()))
    assert "shop 80%" in line and "10.0.0.5 80%" in line

    crowd.cluster.world.run(4_000)
    assert problems_of(typed(ClusterDocument, crowd.status())) == []
    report = crowd.report()
    assert report["overloaded_s"] >= 3 and report["gave_up"] == 3_000 and report["users"] == {}


def test_a_full_queue_with_short_waits_is_no_overload():
    crowd = Crowd()
    crowd.run(6_000, SENDERS, gives_up=False)
    assert crowd.report()["overloaded_s"] == 0


def test_one_burst_of_timeouts_is_no_overload():
    crowd = Crowd()
    crowd.run(800, SENDERS)
    crowd.cluster.world.run(5_000)
    assert crowd.report()["overloaded_s"] == 0


def test_clients_that_give_up_on_an_idle_node_are_counted_but_are_no_overload():
    crowd = Crowd()
    for _ in range(60):
        crowd.queue.note_departure(Seat(), 500)
        crowd.queue.note_departure(Seat(), 500)
        crowd.cluster.world.run(100)
    assert (crowd.report()["gave_up"], crowd.report()["overloaded_s"]) == (120, 0)


def test_long_waits_of_patient_clients_are_overload():
    crowd = Crowd()
    crowd.run(6_000, SENDERS, wait_ms=6_000, gives_up=False)
    report = crowd.report()
    assert report["is_overloaded"] and report["longest_wait_s"] > 3 and report["gave_up"] == 0


def test_lasting_refusals_are_overload():
    crowd = Crowd()
    for _ in range(60):
        crowd.node.ports.count("requests_shed")
        crowd.cluster.world.run(100)
    assert crowd.report()["refused_per_s"] == pytest.approx(10, rel=0.1)
    assert len(problems_of(typed(ClusterDocument, crowd.status()))) == 1


def test_the_meter_keeps_few_names_and_none_after_the_peak():
    crowd = Crowd()
    meter = crowd.node.router.load.overload
    crowd.run(4_000, [(f"u{number}", f"10.0.0.{number}") for number in range(100)])
    assert max(len(one.demand.by_user) + len(one.demand.by_address) for one in meter.periods) == 2 * SOURCES_KEPT
    crowd.cluster.world.run(7_000)
    assert not meter.periods


def test_a_node_of_an_earlier_release_reports_no_overload():
    crowd = Crowd(2)
    crowd.run(4_000, SENDERS)
    status = crowd.status()
    del status["members"][1]["report"]["overload"]
    (line,) = problems_of(typed(ClusterDocument, status))
    assert line.startswith(f"{status['seen_by']} is overloaded")
