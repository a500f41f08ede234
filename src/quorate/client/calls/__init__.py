"""Runs a command until it has a reply, by applying the decisions of `policy` to the sockets of `connections`.

Read `synchronous` first.
"""
