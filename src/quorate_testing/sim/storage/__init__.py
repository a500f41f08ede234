"""The storage workload: clients that put, get and delete under every fault. `sim/run.py` runs it."""
