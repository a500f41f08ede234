"""Trials: real faults on real processes, with the simulator's checks. See `python -m quorate_testing.trials --help`."""
