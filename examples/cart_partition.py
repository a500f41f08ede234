"""A shopping cart that accepts changes on both sides of a network partition.

Run it:  python examples/cart_partition.py

The cart is a hash with one field for each article, so Quorate merges the changes. The program starts three nodes,
disconnects n3 from the others, changes the cart on both sides, and connects n3 again.
"""

import quorate


def show(cart: dict[str, int]) -> str:
    return ", ".join(f"{count} {article}" for article, count in sorted(cart.items()))


with quorate.local(nodes=3) as cluster:
    carts = cluster.client.bucket("carts")
    at_n1, at_n3 = (cluster.connect(node).bucket("carts").map("alice") for node in ("n1", "n3"))
    carts.configure(w=3)  # All three nodes store the first cart.
    at_n1.update({"eggs": 6, "milk": 1})
    print("The cart has", show(at_n1.all()))

    carts.configure(w=2, when_alone="accept")  # From now on, even a node that is alone serves the cart.
    cluster.partition("n3")
    print("n3 is cut off from n1 and n2.")
    at_n1.increment("eggs", 2)
    del at_n1["milk"]
    print("At n1, add 2 eggs and remove the milk:", show(at_n1.all()))
    at_n3.increment("eggs", 4)
    at_n3.increment("tea")
    print("At n3, add 4 eggs and 1 tea:", show(at_n3.all()))

    cluster.heal()
    print(f"The network is back. n1 has {show(at_n1.all())}, and n3 has {show(at_n3.all())}")
