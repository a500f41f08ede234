"""Connections to nodes: `sockets` for the synchronous client, `streams` for the asynchronous one."""
