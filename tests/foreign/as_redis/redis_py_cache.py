"""redis-py's client-side cache sees writes at every node. The arguments are the nodes' ports.

The client asks a Sentinel only once: with `master_for`, redis-py reconnects after each command and empties its cache.
"""

import sys
import time

from redis import Redis, Sentinel
from redis.cache import CacheConfig

ports = list(map(int, sys.argv[1:]))
master = Sentinel([("127.0.0.1", port) for port in ports]).discover_master("mymaster")
client = Redis(*master, protocol=3, cache_config=CacheConfig())
client.set("cached", "first")

for port in ports:
    client.get("cached")
    assert client.get_cache().size == 1
    new = b"written at %d" % port
    Redis("127.0.0.1", port).set("cached", new)
    ends_s = time.monotonic() + 10
    while client.get("cached") != new:
        assert time.monotonic() < ends_s, f"the cache has missed the write at {port}"
        time.sleep(0.01)
