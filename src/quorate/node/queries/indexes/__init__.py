"""Secondary indexes and change feeds. Read `entries` first, and then `lookup`.

Each replica indexes its own records, in the same batch that writes them, so index entries are never replicated. A query
merges the entries of at least r replicas of every partition, and concurrent queries share those requests (`collector`).
Entries are only candidates: `data.indexes` and `data.feeds` read each key with a quorum.
"""
