"""Streams with consumer groups, which need `conflicts=none` buckets.

Read `stored` first: it has the stored form. `entries` and `groups` implement the commands as pure functions of a
`stored.Stream`, and `access` runs them. `documents` converts a whole stream to JSON and back.
"""
