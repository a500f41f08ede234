"""The operations on each type of value. Each takes a `Session` and a key, and knows no protocol.

Start with `counters.py`, the shortest example, and `elements.py`, which all collections share.
"""
