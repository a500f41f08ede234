"""Reports changed keys to the nodes whose Redis clients subscribe to keyspace events, or cache what they read.

The node that runs a write announces it, once it is committed (`data.events`). A key's first usable replica announces
its expiry (`expiries`). Read `service` first: it sends both kinds of event to the listening nodes, and lets them detect
lost messages.
"""
