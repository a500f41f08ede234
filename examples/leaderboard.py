"""A leaderboard in a sorted set. Three game servers add points at the same time, each through another node.

Run it beside a cluster (`make run`):  python examples/leaderboard.py [PORT PORT PORT]

Every point counts once, also during a network partition: each side with at least `w` nodes accepts points, and the
scores are added up when the network is back. With three nodes and the default w=2, a node that is alone refuses them.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

BOARD = "games:leaderboard"
ROUNDS = 20


def play(port: int) -> None:
    """One game server, which uses the nearest node."""
    with Redis(port=port) as server:
        for _ in range(ROUNDS):
            server.zincrby(BOARD, 5, "Ada")
            server.zincrby(BOARD, 3, "Grace")
            server.zincrby(BOARD, 1, "Edsger")


def main(ports: list[int]) -> None:
    with Redis(port=ports[0], decode_responses=True) as client:
        client.delete(BOARD)
        client.zadd(BOARD, {"Ada": 0, "Grace": 150, "Edsger": 0, "Barbara": 100})
        with ThreadPoolExecutor() as servers:
            list(servers.map(play, ports))

        for place, (player, points) in enumerate(client.zrevrange(BOARD, 0, 2, withscores=True), start=1):
            print(f"{place}. {player:<8} {points:g}")
        print("Edsger is number", client.zrevrank(BOARD, "Edsger") + 1)
        print("Players with 100 points or more:", client.zcount(BOARD, 100, "+inf"))


if __name__ == "__main__":
    main([int(port) for port in sys.argv[1:]] or [7401, 7402, 7403])
