"""What does each feature cost beside the nearest plain operation? Start with `costs.py`."""
