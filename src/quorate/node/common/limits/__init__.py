"""Measures the cluster's sizes, compares them with their limits, and divides the work of eviction.

Read `quotas` first.
"""
