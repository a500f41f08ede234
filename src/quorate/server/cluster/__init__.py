"""How a node founds, joins and remembers its cluster. Start with `identity`. `upgrading` migrates old directories.

A data directory belongs to one node of one cluster, and no option can override that.
"""
