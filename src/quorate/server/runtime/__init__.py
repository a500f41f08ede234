"""The background tasks of a node's process, such as logs, signals and compaction. None may block the event loop.

The modules do not depend on each other, so read them in any order.
"""
