"""`quorate status` reports keys that are overdue for removal."""

from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.status_documents import status_document


def problems_with_backlogs(**backlogs: int) -> list[str]:
    reports = {name: {"sweep": {"backlog": count}} for name, count in backlogs.items()}
    return problems_of(typed(ClusterDocument, status_document(reports | {"older": {"sweep": {}}})))


def test_status_shows_the_removal_backlog_with_its_size_and_its_nodes() -> None:
    (line,) = problems_with_backlogs(n1=30_000, n2=0, n3=12_000)
    assert "42,000" in line and "n1, n3" in line


def test_a_few_overdue_keys_are_not_reported_as_a_problem() -> None:
    assert problems_with_backlogs(n1=5) == []
