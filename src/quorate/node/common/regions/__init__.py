"""Replicates writes between regions. Read `cross_region` first."""
