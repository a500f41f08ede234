"""`quorate status` reports the problems of a node that is up."""

import pytest

from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.status_documents import status_document

HEALTHY_REPORT = {
    "state": "up",
    "disk_free_fraction": 0.5,
    "trees": {"damaged_records": 0},
    "anti_entropy": {"all_compared_within_s": None},
}


def problem_lines(report):
    return problems_of(typed(ClusterDocument, status_document({"n1": report})))


@pytest.mark.parametrize(
    "problem",
    [
        {"disk_free_fraction": 0.05},
        {"trees": {"damaged_records": 3}},
        {"anti_entropy": {"all_compared_within_s": 7_200}},
    ],
)
def test_status_prints_one_line_with_the_nodes_name_for_each_storage_problem(problem):
    assert problem_lines(HEALTHY_REPORT) == []
    (line,) = problem_lines(HEALTHY_REPORT | problem)
    assert "n1" in line
