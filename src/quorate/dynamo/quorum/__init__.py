"""Gets and puts with sloppy quorums (SOSP 2007, §4.5 and §4.6). Read `routing`, `quorum_put` and `put_decision`.

A put is acknowledged only when W nodes have stored it, and a get replies only when R nodes have answered. Only
replicas, not fallbacks, can establish "not found". Every request ends exactly once, as done, not done or unknown.

Under load, many requests share one message (`batch`). Batching saves work, and changes no result.

Tests: `tests/guarantees/not_found/`, `tests/guarantees/outcomes/test_failed_writes.py`,
`tests/guarantees/test_availability.py`.
"""
