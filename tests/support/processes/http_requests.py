"""Sends one HTTP request to a node of a cluster under test."""

import http.client
import json
from typing import Any, NamedTuple

from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def send_http_request(
    cluster: Cluster, number: int, method: str, path: str, body: bytes | None = None, **headers: str
) -> Reply:
    connection = http.client.HTTPConnection(cluster.members[number - 1].http_address, timeout=EVENT_TIMEOUT_S)
    try:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        return Reply(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())
    finally:
        connection.close()
