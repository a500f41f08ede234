"""Tests two promises against the real releases: users' programs keep working, and their data stays readable.

`make releases` runs these tests. They need the repository's history, and the package registry for the first run.
"""
