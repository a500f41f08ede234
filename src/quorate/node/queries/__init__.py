"""Finds keys without knowing their names: `listing`, the `indexes` that build on it, and `notifications` of changes.

`channels` carries published messages to their subscribers.
"""
