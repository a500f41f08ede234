"""Counts the round trips and syncs that each request waits for, in virtual time. Read `far_cluster` first.

`python -m tests.round_trips` rewrites `counts.txt` and the manual's page. `test_counts.py` fails if either is outdated.
"""
