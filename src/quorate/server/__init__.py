"""Assembles a node from its parts, and runs it as a process. Start with `process`.

A start that is refused changes nothing on the disk.
"""
