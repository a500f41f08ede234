"""Secondary indexes: the entries of this replica, their backfill, and queries over all partitions."""
