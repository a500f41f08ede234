"""Readers of what earlier releases stored. They convert data as it is loaded, so other code sees only the current
format.

    levels          the feature levels at which no node runs any more
    format_1        records, rings and stores of the first release
    rings           the migration of a ring from a lower level to `MIGRATING_LEVEL`

`server.cluster.upgrading` converts data when a node starts. Invariant: a conversion depends only on its input, so
replicas that convert on their own get the same bytes. Old forms that are never rewritten are read in `values`.
"""
