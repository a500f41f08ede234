"""`quorate status` measures ages by the cluster's clock."""

import pytest

from quorate.cli.inspection.history import history_lines
from quorate.cli.inspection.problems import backup_age_s, problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.status_documents import status_document


@pytest.mark.parametrize("then_s", [1_000_000_000, 4_000_000_000])
@pytest.mark.parametrize(("age_s", "problems"), [(5, 0), (200_000, 2)])
def test_the_ages_of_the_backup_and_the_history_ignore_the_local_clock(then_s, age_s, problems):
    history = {"destination": "/backups", "earliest_s": then_s, "latest_s": then_s}
    document = status_document({"n1": {"state": "up", "last_backup_s": then_s, "history": history}})
    status = typed(ClusterDocument, document | {"unix_ms": 1000 * (then_s + age_s)})
    assert backup_age_s(status) == age_s
    assert len(problems_of(status)) == problems
    assert ("5 s ago" in history_lines(status)[0]) == (age_s == 5)
