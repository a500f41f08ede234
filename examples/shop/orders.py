"""Commits each order together with the job that sends its e-mail. Run this file to start a worker."""

from collections.abc import Callable
from dataclasses import dataclass

import quorate


@dataclass
class Order:
    user: str
    items: list[str]


@dataclass
class Email:
    order_id: str
    user: str


def set_up(db: quorate.Client) -> None:
    for name in ("orders", "emails"):
        db.bucket(name).configure(conflicts="none")


def place_order(db: quorate.Client, order_id: str, order: Order) -> None:
    """Store the order and its job, or neither. After a crash or `OutcomeUnknown`, repeat it with the same id."""

    def place(tx: quorate.Transaction) -> None:
        orders = tx.bucket("orders", type=Order)
        if not orders.get(order_id):
            orders.put(order_id, order)
            tx.bucket("emails", type=Email).list("waiting").push(Email(order_id, order.user))

    db.transaction(place)


def send_emails(db: quorate.Client, worker: str, send: Callable[[Email], None], timeout: float) -> None:
    """Send e-mails until none has come for `timeout` seconds. A crash can repeat an e-mail, but loses none."""
    emails = db.bucket("emails", type=Email)
    waiting, sending = emails.list("waiting"), emails.list(f"sending:{worker}")
    while sending.move(waiting, back=True, front=True):  # Requeue what this worker has left unfinished.
        pass
    while job := waiting.move(sending, timeout):
        send(job.value)
        sending.remove(job)


if __name__ == "__main__":
    with quorate.connect() as client:
        set_up(client)
        send_emails(client, "worker-1", print, timeout=float("inf"))
