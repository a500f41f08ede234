"""The peak workload: more requests arrive than the nodes can serve, and their clients give up. Read `run` first."""
