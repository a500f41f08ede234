"""The parts of `benchmarks/availability/goodput.py`. Read `point.py` first, which measures one peak."""
