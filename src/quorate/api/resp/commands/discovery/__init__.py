"""How Redis clients find a node: the commands of Redis Cluster (`cluster`) and of Redis Sentinel (`sentinel`)."""
