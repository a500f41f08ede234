"""Runs commands at the leader of their keys' replica group.

Read `programs` first, which sends them from the client's node. `runner` runs them at the leader, and `single_requests`
is the fast path.
"""
