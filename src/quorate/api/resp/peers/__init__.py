"""What a Redis server knows about the other nodes, and how it presents them to clients. Read `topology` first."""
