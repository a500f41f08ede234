"""A cart, a node that misses changes, and articles that stay removed.

Run it:  python examples/cart_story.py

The cart is a hash with one field for each article. The example has no code that merges carts, because Quorate merges
the fields. It starts three nodes, and exits with 1 if a removed article ever comes back.
"""

import shutil
import sys
import tempfile
from pathlib import Path

import quorate

with tempfile.TemporaryDirectory() as folder, quorate.local(nodes=3, data=folder) as cluster:
    carts = cluster.client.bucket("carts")
    disk, old_copy = Path(folder, "n3"), Path(folder, "copy-of-n3")

    def tell(event: str, expected: dict[str, int], node: str = "n1") -> None:
        """Print the cart as a client of `node` reads it."""
        cart = cluster.connect(node).bucket("carts").map("alice").all()
        print(f"{event:<58} {node} reads {cart}")
        if cart != expected:
            sys.exit(f"The cart should be {expected}.")

    carts.map("alice").update({"eggs": 6, "milk": 1})
    tell("Alice puts eggs and milk into her cart.", {"eggs": 6, "milk": 1}, "n3")

    cluster.kill("n3")
    shutil.copytree(disk, old_copy)
    carts.map("alice").increment("eggs", 6)
    del carts.map("alice")["milk"]
    tell("n3 goes down. Alice adds eggs, and removes the milk.", {"eggs": 12})
    cluster.restart("n3")
    tell("n3 returns with milk on its disk.", {"eggs": 12}, "n3")

    cluster.kill("n3")
    carts.delete("alice")
    tell("n3 goes down again. Alice pays, and her cart is deleted.", {})
    shutil.rmtree(disk)
    old_copy.rename(disk)
    cluster.restart("n3")
    tell("n3 is restored from a copy that has the first cart.", {}, "n3")

print("Nothing was lost, and nothing came back.")
