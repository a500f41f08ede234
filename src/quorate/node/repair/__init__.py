"""What a full node adds to the paper's hints and repair, and the scan that its background jobs share.

Read `streamer` first: it scans the store for tombstone removal, changes of `conflicts` and restores. `saved_trees`
keeps the hash trees over a restart. The others subclass `dynamo.handoff` and `dynamo.repair` for ring changes, regions
and other kinds of buckets.

Invariant: a node removes a record or hint only if it is unchanged since the node read it.

Pure modules: none.
"""
