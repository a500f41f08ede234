"""Commands on whole buckets: `bucket_changes` sets properties, and `epoch_changes` deletes or replaces all keys."""
