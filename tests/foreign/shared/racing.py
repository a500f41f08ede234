"""Runs clients of several nodes at the same time, and checks what a cache must show them."""

from concurrent.futures import ThreadPoolExecutor

PORTS = []
"""The ports of all nodes. The driver sets them."""
TURNS = 100
KEYS = [f"racing {number}" for number in range(10)]


def at_every_node(client):
    """Call `client(port)` for all nodes concurrently, and return the results."""
    with ThreadPoolExecutor(len(PORTS)) as threads:
        return list(threads.map(client, PORTS))


def check_batches(name, set_many, delete_many, get_many):
    """Overwrite or delete all keys in each turn. `get_many` returns a list, whose values must all be equal."""
    for turn in range(TURNS):
        if turn % 5 == 4:
            delete_many(KEYS)
        else:
            set_many(dict.fromkeys(KEYS, f"{name} {turn}"))
        found = get_many(KEYS)
        assert found == found[:1] * len(KEYS), found


def check_counts(replies_by_client):
    """Check that increments from 0 have returned each number once."""
    replies = sorted(reply for replies in replies_by_client for reply in replies)
    assert replies == list(range(1, TURNS * len(PORTS) + 1)), replies
