import pytest
from fastapi.testclient import TestClient
from shop import create_app

from quorate import LocalCluster


@pytest.mark.quorate(nodes=3)
def test_a_cart_survives_a_partition(quorate_cluster: LocalCluster) -> None:
    quorate_cluster.client.bucket("carts").configure(when_alone="accept")  # Even a lone host serves carts.
    phone = TestClient(create_app(quorate_cluster.connect("n1")))
    laptop = TestClient(create_app(quorate_cluster.connect("n3")))
    quorate_cluster.partition("n3")
    phone.put("/carts/ann/milk")
    laptop.put("/carts/ann/tea")
    assert phone.get("/carts/ann").json() == ["milk"]
    quorate_cluster.heal()
    assert phone.get("/carts/ann").json() == ["milk", "tea"]
