"""Software that expects DynamoDB works unchanged, and seeded requests get the replies that dynalite or moto give."""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.foreign.dynamodb.seeded import CHANGED_ITEM, ITEMS, TABLE_DEFINITION, generate_requests, send_request
from tests.foreign.installing import install_packages
from tests.support.clusters.table_cluster import TABLE
from tests.support.processes.cluster import free_base_port
from tests.support.processes.local_clusters import three_nodes

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

HERE = Path(__file__).parent
PYTHON_PACKAGES = "pynamodb==6.1.0 moto[dynamodb]==5.2.7 flask==3.1.3 flask-cors==6.1.0"
NODE_PACKAGES = "dynalite@4.0.0 electrodb@3.9.3 @aws-sdk/client-dynamodb@3"
ENVIRONMENT = {
    **os.environ,
    **dict.fromkeys(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), "any"),
    **dict.fromkeys(("AWS_REGION", "AWS_DEFAULT_REGION"), "us-east-1"),
    "AWS_EC2_METADATA_DISABLED": "true",
}
STRICTER_REFUSALS = re.compile(
    "when choosing to get|ALL_PROJECTED_ATTRIBUTES can be used only|ConditionalOperator cannot be used"
    "|is not valid for .* AttributeValue type|operator or function: ([<>]=?|BETWEEN), operand type"
    "|ReturnValues can only be|List index is not within|does not project one or more filter attributes"
)
"""Refusals that follow AWS's documentation or service, although dynalite and moto may accept the request."""


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with three_nodes() as cluster:
        yield cluster.dynamodb_endpoint


def command_for_program(name: str) -> list[Any]:
    if name.endswith(".mjs"):
        return ["node", shutil.copy(HERE / name, install_packages(NODE_PACKAGES, for_node=True))]
    python = install_packages(PYTHON_PACKAGES, for_node=False) / "bin" / "python"
    return [python, "-I", *([HERE / name] if name.endswith(".py") else ["-m", name])]


@pytest.mark.parametrize("name", ["pynamo.py", "electro.mjs"])
def test_a_program_that_uses_a_dynamodb_library_passes_its_checks(endpoint: str, name: str) -> None:
    subprocess.run([*command_for_program(name), endpoint], env=ENVIRONMENT, timeout=120, check=True)


@contextmanager
def running_server(*command: Any) -> Iterator[None]:
    with subprocess.Popen(list(map(str, command)), env=ENVIRONMENT, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def create_test_table(port: int) -> None:
    """Wait until the server answers, and create the test table on it."""
    for _ in range(600):
        with suppress(ConnectionError):
            send_request(port, "CreateTable", TABLE_DEFINITION)
            if all(
                send_request(port, "PutItem", {"TableName": TABLE, "Item": one})[0] == 200
                for one in [*ITEMS, CHANGED_ITEM]
            ):
                return
        time.sleep(0.1)
    raise AssertionError(f"the server on port {port} takes no items")


def request_outcome(port: int, operation: str, request: Any) -> tuple[Any, str]:
    """Send a request. Returns its reply and an empty string, or the kind of its error and the error's message."""
    try:
        status, reply = send_request(port, operation, request)
    except ConnectionError:
        create_test_table(port)
        return None, ""
    if status != 200:
        kind = reply.get("__type", "").rpartition("#")[2]
        return kind.replace("Serialization", "Validation"), reply.get("message", "")
    if operation == "UpdateItem":
        send_request(port, "PutItem", {"TableName": TABLE, "Item": CHANGED_ITEM})
    return {name: member for name, member in reply.items() if member != {}}, ""


def is_documented(request: Any, reply: Any) -> bool:
    """True where AWS's documentation differs from both dynalite and moto."""
    if reply == "ConditionalCheckFailedException" and "'absent': {'ComparisonOperator': 'NOT_CONTAINS'" in str(request):
        return True  # The legacy NOT_CONTAINS is false for a missing attribute.
    if not isinstance(reply, dict) or "NOT NOT" in str(request):
        return "NOT NOT" in str(request)
    fetches = request.get("IndexName") == "local" and (
        "l" in str(request.get("ProjectionExpression", "")) or "FilterExpression" in request or "Select" in request
    )
    bills_nothing = reply.get("ScannedCount") == 0 and "ConsumedCapacity" in reply
    shifts_list = request.get("ReturnValues") == "UPDATED_NEW" and "l[" in request.get("UpdateExpression", "")
    return fetches or bills_nothing or shifts_list


def find_differing_requests(ours: int, others: list[int], seed: int, count: int) -> list[Any]:
    """Return the requests whose reply matches neither dynalite's nor moto's, except those that dynalite cannot run."""
    found = []
    for port in (ours, *others):
        create_test_table(port)
    for operation, request in generate_requests(seed, count):
        reply, message = request_outcome(ours, operation, request)
        first = request_outcome(others[0], operation, request)[0]
        if reply == first or first is None or STRICTER_REFUSALS.search(message) or is_documented(request, reply):
            continue
        if reply != request_outcome(others[1], operation, request)[0]:
            found.append((operation, request, reply, message))
    return found


def test_each_reply_matches_dynalite_or_moto(endpoint: str) -> None:
    ours, base = int(endpoint.rpartition(":")[2]), free_base_port()
    with ExitStack() as stack:
        stack.enter_context(running_server(*command_for_program("dynalite.mjs"), base + 1))
        stack.enter_context(running_server(*command_for_program("moto.server"), "-H", "127.0.0.1", "-p", base + 2))
        assert find_differing_requests(ours, [base + 1, base + 2], seed=1, count=3_000) == []
