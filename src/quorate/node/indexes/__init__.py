"""Secondary indexes: the entries of this replica, their backfill, and queries over all partitions.

Pure modules: `declarations`, `feed_protocol`, `item_keys`, `messages`, `queries`, `terms`.
"""
