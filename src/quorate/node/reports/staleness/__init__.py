"""TODO.

Pure modules: `figures`, `one_way_latencies`, `trials`.
"""
