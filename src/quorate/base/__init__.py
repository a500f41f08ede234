"""What every layer uses: ports, limits, errors, key names and coroutines driven by callbacks. Read `ports` first.

This package imports no other part of the project. `admission/` uses the modules here, and none of them uses it.
"""
