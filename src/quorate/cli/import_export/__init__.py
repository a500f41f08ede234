"""Commands that copy whole buckets from and to files. Start with `commands`.

An import can be resumed, and never changes its source. An export replaces its file only when it is complete.
"""
