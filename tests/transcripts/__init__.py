"""Records the transcripts in `docs/internals/` from the server's nodes, in virtual time. `make docs` rewrites them.

To add one, write a scene in `paper` or `mechanisms`, and name it in an empty block of that module's page (`pages`).
`route_table` has the routes that ARCHITECTURE.md lists.
"""
