"""Runs commands at the leader of their keys' replica group.

Read `routes` first, which decides what travels, and then `programs`, which sends it from the client's node. `runner`
runs it at the leader.
"""
