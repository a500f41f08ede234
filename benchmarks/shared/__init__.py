"""Clusters, load generators and profilers that several benchmarks use."""
