"""Clusters, load generators and a profiler that several benchmarks use."""
