"""TODO.

Pure modules: `background`, `budget`, `client_memory`, `concurrency`, `read_latency`, `transfer_share`.
"""
