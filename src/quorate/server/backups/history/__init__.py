"""Archives a node's changes, and restores any second from them. Start with `shipper`; `archive` has the layout."""
