"""The leases workload: reads at a leader that is cut off or paused, while others take over. Read `run` first."""
