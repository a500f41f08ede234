"""The workload of publishers and subscribers. `run` has its checks."""
