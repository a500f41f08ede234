"""`quorate import redis://…`: copy a running Redis or Redis Cluster, and compare the copy with it."""
