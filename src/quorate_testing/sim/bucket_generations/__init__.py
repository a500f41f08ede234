"""The buckets workload: a bucket is deleted, loaded and rolled back under requests and faults."""
