from dataclasses import dataclass

from fastapi import FastAPI
from orders import Order, place_order, set_up

import quorate


@dataclass
class Cart:
    items: set[str]


def union(a: Cart, b: Cart) -> Cart:
    return Cart(a.items | b.items)


def create_app(db: quorate.Client) -> FastAPI:
    app = FastAPI()
    set_up(db)
    carts = db.bucket("carts", type=Cart, merge=union)

    @app.put("/carts/{user}/{item}")
    def add(user: str, item: str) -> None:
        carts.update(user, lambda cart: Cart({item, *(cart.items if cart else ())}), may_start_empty=True)

    @app.get("/carts/{user}")
    def show(user: str) -> list[str]:
        cart = carts.get(user).value
        return sorted(cart.items) if cart else []

    @app.put("/orders/{user}/{order_id}")
    def check_out(user: str, order_id: str) -> None:
        place_order(db, f"{user}/{order_id}", Order(user, show(user)))

    return app
