"""Tests the two promises to users against the real releases: their programs keep working, and their data opens.

`make releases` runs these tests. They need the repository's history, and the package registry for the first run.
"""
