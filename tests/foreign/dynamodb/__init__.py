"""Software that expects DynamoDB, and other implementations of its API."""
