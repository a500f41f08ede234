"""A shopping cart that accepts changes on both sides of a network partition.

Start a cluster with `make run`, and then:  python examples/cart_partition.py

The cart is a hash with one field for each article, so Quorate merges the changes. The program disconnects n3 from the
other nodes, changes the cart on both sides, and connects n3 again. It uses only the HTTP API.
QUORATE_NODE names another cluster.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

CART = "/v1/buckets/carts/keys/partition-demo"
HASH = "application/vnd.quorate.hash+json"
WAIT_S = 30


def call(node: str, method: str, path: str, body: object = None, content_type: str = "application/json") -> object:
    """Send one request to the HTTP address of a node, and return its JSON reply."""
    data = None if body is None else json.dumps(body).encode()
    request = Request(f"http://{node}{path}", data, {"Content-Type": content_type}, method=method)
    with urlopen(request, timeout=WAIT_S) as response:
        return json.loads(response.read() or "null")


def cart_at(node: str) -> str:
    """The cart as this node stores it. With r=1, the read needs no other node."""
    cart = call(node, "GET", f"{CART}?r=1")
    return ", ".join(f"{count} {article}" for article, count in sorted(cart.items()))


def members_seen_by(node: str) -> dict[str, dict[str, str]]:
    return {member["name"]: member for member in call(node, "GET", "/v1/cluster/members")["members"]}


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except HTTPError as error:
            if error.code != 503:
                raise
        time.sleep(0.1)
    sys.exit(f"Waited {WAIT_S} s in vain until {what}. Run `quorate status`.")


def main(address: str) -> None:
    if [node["state"] for node in call(address, "GET", "/v1/local")["nodes"]] != ["running"] * 3:
        sys.exit("This example needs the three running nodes of `make run`.")
    if call(address, "GET", "/v1/buckets/carts")["properties"]["conflicts"] == "none":
        sys.exit("The bucket carts is not always writable. Start a new cluster without --as-redis.")
    members = members_seen_by(address)
    n1, n3 = members["n1"]["http_address"], members["n3"]["http_address"]

    call(n1, "PUT", f"{CART}?w=3", {"eggs": "6", "milk": "1"}, HASH)
    print("The cart has", cart_at(n1))

    call(n1, "POST", "/v1/local/n3/cut", {})
    try:
        wait_until("n3 is cut off", lambda: all(members_seen_by(n3)[name]["state"] != "up" for name in ("n1", "n2")))
        print("n3 is cut off from n1 and n2.")

        call(n1, "POST", f"{CART}/cells/eggs", 2)
        call(n1, "DELETE", f"{CART}/cells/milk")
        print("At n1, add 2 eggs and remove the milk:", cart_at(n1))

        # A node that is alone can acknowledge a write only with w=1.
        call(n3, "POST", f"{CART}/cells/eggs?w=1", 4)
        call(n3, "POST", f"{CART}/cells/tea?w=1", 1)
        print("At n3, add 4 eggs and 1 tea:", cart_at(n3))
    finally:
        call(n1, "POST", "/v1/local/n3/heal", {})

    wait_until("both sides agree", lambda: cart_at(n1) == cart_at(n3))
    print("The network is back. Both sides have", cart_at(n1))


if __name__ == "__main__":
    host, _, client_port = os.environ.get("QUORATE_NODE", "127.0.0.1:7401").split(",")[0].rpartition(":")
    http_address = f"{host}:{int(client_port) + 100}"
    try:
        main(http_address)
    except HTTPError as error:
        sys.exit(f"A request failed with status {error.code}: {error.read().decode()}")
    except URLError as error:
        sys.exit(f"No node answers at {http_address} ({error.reason}). Start a cluster with `make run`.")
