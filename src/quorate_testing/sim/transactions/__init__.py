"""The transactions workload: clients that use several keys at once, and the checks of what they saw.

The clients (`appends.py`, `bank.py`, `invariants.py`) do no IO. The simulator (`run.py`) and a trial on real processes
(`trials/transactions.py`) both run them.
"""
