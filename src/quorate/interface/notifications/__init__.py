"""How a node and its Redis front end exchange keyspace events and invalidations. Read `protocol` first."""
