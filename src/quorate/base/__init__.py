"""The code that every layer uses: limits, errors, key names, coroutines, and the interfaces to clock, network and disk.
Read those interfaces (`ports`) first.

This package imports no other part of the project. `admission/` uses the modules here, and none of them uses it.
"""
