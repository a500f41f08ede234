"""Benchmarks, in one folder for each question. Run them from the repository's root, after `make compile`:

python -m benchmarks.request_cost.capacity --help
"""
