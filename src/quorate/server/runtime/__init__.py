"""The background tasks of a node's process, such as logs, signals and compaction. None may block the event loop.

They are independent of each other, so read any of them first.
"""
