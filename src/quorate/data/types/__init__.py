"""The operations on each type of value. `counters.py` is the shortest example."""
