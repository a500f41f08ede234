"""Readers of what earlier releases stored and sent. They convert at the boundary, so other code sees one form.

    levels     the feature levels at which no node runs any more
    format_1   records, rings and stores of the first release
    elements   the expiry of collections and counters of the second release
    rings      the migration of a ring from a lower level to `FEATURE_LEVEL_MIN`
    startup    the migration of a data directory, when a node starts on it

Read `startup.upgrading` first. Invariant: a conversion depends only on its input, so replicas that convert on their own
get the same bytes. `startup` belongs to the layer `server`. The other modules are pure.
"""
