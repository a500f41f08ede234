"""The workers workload: Redis's databases on hosts with several workers, while hosts and workers join and leave.

Read `run` first. `hosts` makes and changes the cluster, and `clients` uses and judges it.
"""
