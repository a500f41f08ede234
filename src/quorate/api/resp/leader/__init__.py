"""Both ends of the commands that run at the leader of their keys' replica group.

Read `programs` first, the end at the client's node. `runner` is the leader's end, and `single_requests` the fast path.
"""
