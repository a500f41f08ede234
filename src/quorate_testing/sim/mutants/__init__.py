"""Mutants: bugs that are planted on purpose, to test the checks.

A check that never fails proves nothing. So each safeguard of a node has a mutant that disables it for one run. Each
file covers one subject, `registry` lists the mutants, and `runner/mutant_search.py` counts the seeds needed to find
one.

A mutant patches production modules from outside, and restores them afterwards (`patches`). Rejected: switches in the
production code (every request would pay for them), modified copies of modules (they go stale), and a test framework's
monkeypatching (it does not work from the command line, or in worker processes).
"""
