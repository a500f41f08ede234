"""Runs commands at the leader of their keys' replica group.

Read `command_programs` first, which wraps a command as a program, and then `programs`, which sends it from the
client's node. `runner` runs it at the leader.
"""
