"""TODO.

Pure modules: `advance`, `losses`, `lost`, `plan`, `region_changes`, `risks`, `succession`.
"""
