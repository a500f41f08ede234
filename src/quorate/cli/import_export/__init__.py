"""Commands that copy whole buckets from and to files."""
