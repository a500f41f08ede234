"""Assembles a node from its parts, and runs it as a process. Start with `process`.

A start that is refused changes nothing on the disk.

From the bottom up, each importing only earlier ones: `addresses`, `directory/`, `backups/`, `configuration`,
`settings/`, `runtime/`, `network/`, `cluster/`, `host/`, `process`, `doctor`.
"""
