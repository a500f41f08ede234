"""`quorate import redis://…`: copy a running Redis, and compare the copy with it. Start with `migration`."""
