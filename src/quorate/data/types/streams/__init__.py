"""Streams with consumer groups, in `conflicts=none` buckets.

`stored` has the elements of a stream. `entries` and `groups` have the commands, as pure functions of a `stored.Stream`,
and `access` runs them. `documents` converts a whole stream to JSON and back.
"""
