"""Limit how often each user may call your API, on all your servers together.

Start a cluster with `make run`, and then:  python examples/rate_limiter.py

Each user has one counter per minute. `INCR` counts every call, whichever server and node it goes through, and `EXPIRE`
removes old counters. The limiter keeps working as long as `w` nodes can be reached: with three nodes and the default
w=2, one may be down. If a network partition leaves `w` nodes on both sides, a user can reach the limit on each. When it
has healed, the counters have the calls of both.
"""

import sys
import time
from collections.abc import Callable
from typing import Any

from redis.cluster import RedisCluster


class RateLimiter:
    """Allows each user `limit` calls within any `window_s` seconds.

    A limit that starts afresh every minute would allow twice as many calls around the full minute. So the calls of the
    previous minute count as well, less and less as the current one goes on.
    """

    def __init__(self, client: Any, limit: int, window_s: int = 60, clock: Callable[[], float] = time.time) -> None:
        self._client = client
        self._limit = limit
        self._window_s = window_s
        self._clock = clock

    def allow(self, user: str) -> bool:
        """Count a call, and return whether it is within the limit. Refused calls count too."""
        window, elapsed_s = divmod(self._clock(), self._window_s)
        current, previous = [f"limits:{{{user}}}:{number:.0f}" for number in (window, window - 1)]
        pipeline = self._client.pipeline(transaction=False)
        pipeline.incr(current)
        pipeline.expire(current, 2 * self._window_s)
        pipeline.get(previous)
        calls, _, calls_before = pipeline.execute()
        still_counts = 1 - elapsed_s / self._window_s
        return bool(calls + int(calls_before or 0) * still_counts <= self._limit)


def main(address: str = "127.0.0.1:7401") -> None:
    host, _, port = address.rpartition(":")
    with RedisCluster(host=host, port=int(port)) as client:
        limiter = RateLimiter(client, limit=5)
        for user in ("alice", "bob"):
            for call in range(1, 8 if user == "alice" else 2):
                print(f"{user}, call {call}: {'allowed' if limiter.allow(user) else 'refused, 5 per minute'}")


if __name__ == "__main__":
    main(*sys.argv[1:])
