"""How a node founds, joins and remembers its cluster."""
