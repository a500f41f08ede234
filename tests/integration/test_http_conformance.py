"""A real cluster's responses match /openapi.json.

Valid and invalid requests are generated from the document for every route. An undocumented status, header, type or body
is a failure, and so is any 500.
"""

import json
import urllib.request
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from quorate.api.http.openapi import openapi_document
from quorate.api.http.routes import COMMON_ANSWERS, COMMON_WRITE_ANSWERS, ROUTES
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

EXAMPLES_PER_ROUTE = 15
"""The number of valid requests, and of invalid ones, for each route."""
CHECK_NAMES = (
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "unsupported_method",
)
SERVER_BUG_STATUSES = range(500, 503)
OPENAPI_DOCUMENT = openapi_document(ROUTES, COMMON_ANSWERS, COMMON_WRITE_ANSWERS)
TESTED_OPERATIONS = [
    f"{method.upper()} {path}"
    for path, methods in OPENAPI_DOCUMENT["paths"].items()
    for method in methods
    if method != "head" or "{key}" in path
]
"""The operations to test. All routes share the code for HEAD, so only a few HEAD requests are tried."""


@pytest.fixture(scope="module")
def schema() -> Any:
    import schemathesis  # The import takes seconds, which each worker would spend even if it skips this test.

    return schemathesis.openapi.from_dict(OPENAPI_DOCUMENT)


def base_url(cluster: Cluster) -> str:
    return f"http://{cluster.plan.cluster.ring.members[0].http_address}"


def test_a_node_serves_the_openapi_document_under_test(shared_cluster: Cluster) -> None:
    with urllib.request.urlopen(base_url(shared_cluster) + "/openapi.json", timeout=EVENT_TIMEOUT_S) as response:
        assert json.load(response) == json.loads(json.dumps(OPENAPI_DOCUMENT))
    assert len(TESTED_OPERATIONS) >= len(ROUTES)


@pytest.mark.parametrize("mode", ["positive", "negative"], ids=["right", "wrong"])
@pytest.mark.parametrize("name", TESTED_OPERATIONS)
def test_every_http_response_is_documented_in_the_openapi_document(
    shared_cluster: Cluster, schema: Any, name: str, mode: str
) -> None:
    from schemathesis import GenerationMode
    from schemathesis.checks import CHECKS

    method, path = name.split()
    operation = schema[path][method]
    if mode == "negative" and not (operation.body or len(operation.query) or len(operation.headers)):
        pytest.skip("nothing in such a request can be wrong")

    @settings(
        max_examples=EXAMPLES_PER_ROUTE,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(operation.as_strategy(generation_mode=GenerationMode(mode)))
    def check(case: Any) -> None:
        response = case.call(base_url=base_url(shared_cluster))
        assert response.status_code not in SERVER_BUG_STATUSES
        assert response.headers["quorate-request-id"]
        case.validate_response(response, checks=[CHECKS.get_one(check) for check in CHECK_NAMES])

    check()
