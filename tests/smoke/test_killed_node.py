"""One of five nodes is killed under load: no request fails, no write is lost, and all replicas converge."""

import pytest

from quorate.cli.connections.link import Link
from tests.support.processes.background_load import BackgroundClients, run_during_fault
from tests.support.processes.cluster import MakeCluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def is_n5_down_with_hints(link: Link) -> bool:
    reports = {member["name"]: member["report"] for member in link.document("KV.STATUS")["members"]}
    hinted = any("n5" in report["hints"]["homes"] for report in reports.values() if "hints" in report)
    return hinted and reports["n1"]["peers"]["n5"]["state"] == "down"


def test_no_request_fails_and_no_write_is_lost_when_a_node_is_killed(make_cluster: MakeCluster) -> None:
    five = make_cluster(5, patient=True)

    def trouble(users: BackgroundClients) -> None:
        five.node(5).kill()
        users.wait_for(300)
        with Link(five.address(1)) as link:
            eventually("n5 is down, and a fallback has hints for it", lambda: is_n5_down_with_hints(link))
        five.restart(5)

    run_during_fault(five, "killed", trouble)
