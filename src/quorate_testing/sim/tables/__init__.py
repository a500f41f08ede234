"""The tables workload: DynamoDB's API, indexes, streams and change feeds under faults."""
