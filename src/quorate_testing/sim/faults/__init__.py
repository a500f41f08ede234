"""The faults that a run injects, by subject. `schedule.py` draws them from the seed."""
