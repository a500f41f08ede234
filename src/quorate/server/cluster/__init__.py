"""How a node founds, joins and remembers its cluster. Start with `identity`.

A data directory belongs to one node of one cluster, and no option can override that.
"""
