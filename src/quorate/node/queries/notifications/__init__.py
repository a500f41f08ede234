"""Reports changed keys to the nodes whose Redis clients subscribe to keyspace events, or cache what they read.

The node that runs a write announces it, once it is committed (`data.events`). A key's first usable replica announces
its expiry (`expiries`). `service` sends both to the nodes that listen, and lets them detect a loss. Read it first.
"""
