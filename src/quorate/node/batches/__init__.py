"""Batches: under load, many gets or puts share one operation and one message. Read `batch` first.

A batch changes only the cost. Any request that meets something unusual leaves it, and continues on its own.

Pure modules: `messages`.
"""
