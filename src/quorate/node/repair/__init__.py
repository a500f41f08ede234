"""What a full node adds to the paper's hints and repair, and the walk that its background work shares.

Read `streamer` first: it goes through ranges of the store for the sweep, conversions and restores. `saved_trees`
keeps the hash trees over a restart. The others subclass `dynamo.hints` and `dynamo.repair` for plans, regions and
other kinds of buckets.

Invariant: a node removes a record or hint only if it is unchanged since the node read it.

Pure modules: none.
"""
