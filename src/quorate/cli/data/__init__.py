"""Commands for single keys, buckets, indexes and change feeds. Start with `values`."""
