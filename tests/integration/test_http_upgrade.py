"""The HTTP port ignores a request to change protocols, which Java's client and `curl --http2` send with a body.

Old versions of aiohttp lose that body, so `make lowest` runs this file.
"""

import pytest

from tests.support.processes.cluster import Cluster
from tests.support.processes.http_requests import send_http_request

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("protocol", ["h2c", "websocket"])
def test_a_put_with_an_upgrade_header_stores_its_value(shared_cluster: Cluster, protocol: str) -> None:
    path = f"/v1/buckets/upgrades/keys/{protocol}"
    assert (
        send_http_request(shared_cluster, 1, "PUT", path, b"milk", Connection="Upgrade", Upgrade=protocol).status == 204
    )
    assert send_http_request(shared_cluster, 2, "GET", path).body == b"milk"
