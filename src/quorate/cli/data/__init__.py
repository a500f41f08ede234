"""Commands for single keys and for buckets."""
